//! A client for the image service of the Container Runtime Interface, through which the kubelet pulls.
//!
//! The three calls that a test pull needs take the same request, and only their status matters. That needs neither
//! `crictl` nor a gRPC library.

use std::io;
use std::path::Path;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http2;
use hyper::{HeaderMap, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::UnixStream;

/// The versions of the interface, newest first. containerd has `v1` from 1.6 on.
const VERSIONS: [&str; 2] = ["v1", "v1alpha2"];
/// The size limit of a response.
const MAX_RESPONSE_BYTES: usize = 1024 * 1024;
/// The gRPC status of an unknown service.
const UNIMPLEMENTED: &str = "12";
/// The protobuf tag of field 1 with a length.
const FIRST_FIELD: u8 = 0x0a;

/// Calls `method` for `image`. Fails with [`io::ErrorKind::Unsupported`] if the socket has no image service.
pub(crate) async fn call(socket: &Path, method: &str, image: &str) -> io::Result<()> {
    for version in VERSIONS {
        let uri = format!("http://localhost/runtime.{version}.ImageService/{method}");
        let stream = UnixStream::connect(socket).await?;
        let fields = send(stream, &uri, image).await.map_err(io::Error::other)?;
        let field = |name| fields.get(name).and_then(|value| value.to_str().ok());
        match field("grpc-status") {
            Some("0") => return Ok(()),
            Some(UNIMPLEMENTED) => {}
            _ => {
                return Err(io::Error::other(
                    field("grpc-message").unwrap_or("the response is not gRPC"),
                ));
            }
        }
    }
    Err(io::Error::new(
        io::ErrorKind::Unsupported,
        "its CRI plugin is off",
    ))
}

/// Returns the fields that hold the status: the trailers, or the headers of a response without a body.
async fn send(
    stream: UnixStream,
    uri: &str,
    image: &str,
) -> Result<HeaderMap, Box<dyn std::error::Error + Send + Sync>> {
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let request = Request::post(uri)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Full::new(
            message(image).ok_or("the image's name is too long")?,
        ))?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?;
    Ok(body.trailers().cloned().unwrap_or(head.headers))
}

/// Encodes `{ image: { image } }` in a gRPC frame. Returns `None` if a length would need more than one byte.
fn message(image: &str) -> Option<Bytes> {
    let length = u8::try_from(image.len())
        .ok()
        .filter(|length| *length < 126)?;
    let head = [
        0,
        0,
        0,
        0,
        length + 4,
        FIRST_FIELD,
        length + 2,
        FIRST_FIELD,
        length,
    ];
    Some([&head, image.as_bytes()].concat().into())
}
