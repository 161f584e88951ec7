//! Runs blocking work on tokio's threads. Tokio's own function compiles all the code of a task again for each closure.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::{JoinError, JoinHandle};

type Erased = Box<dyn Any + Send>;

/// The result of [`spawn_blocking`]. The work goes on if this is dropped.
#[derive(Debug)]
pub struct Blocking<T>(JoinHandle<Erased>, PhantomData<fn() -> T>);

/// Like [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking(spawn_erased(Box::new(|| Box::new(work()))), PhantomData)
}

fn spawn_erased(work: Box<dyn FnOnce() -> Erased + Send>) -> JoinHandle<Erased> {
    tokio::task::spawn_blocking(work)
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let polled = Pin::new(&mut self.0).poll(cx);
        polled.map_ok(|result| *result.downcast().expect("the work returns this type"))
    }
}
