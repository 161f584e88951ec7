//! `dfnode_node::control`.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use dfnode_node::Warning;
use dfnode_node::checkup::Checkup;
use dfnode_node::control::{
    Client, ClientError, ControlListener, FrameError, Guests, ListenError, RemoteDownload,
    RemoteError, SOCKET_NAME, Service, serve,
};
use dfnode_node::get::{
    Caller, Download, GetError, GetEvent, GetRequest, PeerView, RemoveError, RemoveOutcome,
    RemoveRequest, Status, TaskView, WaitReasonCell,
};
use tokio_util::sync::CancellationToken;

use super::Stub;

constants! {
    SOCKET_NAME: &str;
}

enums! {
    FrameError { Io(io::Error), Version { theirs: u8 }, TooLong(u32) }
    ClientError { Absent, Connect(io::Error), Frame(FrameError), Gone, Silent, Refused(String), Nonsense, TooLong }
    RemoteError { Get(GetError), Lost(ClientError) }
    Guests { Everybody, Owner }
    ListenError { Io { path: PathBuf, source: io::Error } }
}

traits! {
    FrameError: [Error, From<io::Error>];
    Client: [];
    ClientError: [Error, From<FrameError>];
    RemoteDownload: [];
    RemoteError: [Error];
    ControlListener: [];
    Guests: [Copy, Eq];
    ListenError: [Error];
}

functions! {
    async fn serve(listener: ControlListener, owner: Caller, service: Stub, stop: CancellationToken);
}

methods! {
    impl Client {
        async fn connect(path: &Path) -> Result<Client, ClientError>;
        async fn status(this: &mut Client) -> Result<Status, ClientError>;
        async fn warnings(this: Client) -> Result<Vec<Warning>, ClientError>;
        async fn peers(this: &mut Client) -> Result<Vec<PeerView>, ClientError>;
        async fn tasks(this: &mut Client) -> Result<Vec<TaskView>, ClientError>;
        async fn remove(
            this: &mut Client, request: RemoveRequest,
        ) -> Result<Result<RemoveOutcome, RemoveError>, ClientError>;
        async fn checkup(this: &mut Client) -> Result<Option<Checkup>, ClientError>;
        async fn shutdown(this: &mut Client) -> Result<(), ClientError>;
        async fn get(this: Client, request: GetRequest) -> Result<RemoteDownload, ClientError>;
    }
    impl RemoteDownload {
        async fn next(this: &mut RemoteDownload) -> Option<Result<GetEvent, RemoteError>>;
        fn wait_reason(this: &RemoteDownload) -> WaitReasonCell;
        const fn offers_file(this: &RemoteDownload) -> bool;
        async fn borrow_file(this: &mut RemoteDownload) -> bool;
        async fn confirm_link(this: &mut RemoteDownload);
    }
    impl ControlListener {
        fn bind(path: &Path, guests: Guests) -> Result<ControlListener, ListenError>;
        fn path(this: &ControlListener) -> &Path;
    }
    impl Stub {
        fn warnings(this: &Stub) -> impl Future<Output = Vec<Warning>> + Send;
        fn checkup(this: &Stub) -> impl Future<Output = Option<Checkup>> + Send;
    }
}

impl Service for Stub {
    async fn get(&self, _: Caller, _: GetRequest) -> Result<Download, GetError> {
        unreachable!()
    }

    async fn status(&self) -> Status {
        unreachable!()
    }

    async fn peers(&self) -> Vec<PeerView> {
        unreachable!()
    }

    async fn tasks(&self) -> Vec<TaskView> {
        unreachable!()
    }

    async fn remove(&self, _: Caller, _: RemoveRequest) -> Result<RemoveOutcome, RemoveError> {
        unreachable!()
    }

    async fn shutdown(&self) {
        unreachable!()
    }
}
