//! An S3 server on loopback, behind a proxy that injects faults.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use breccia_backup::Location;
use futures::TryStreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::{ObjectStore, ObjectStoreExt};
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedSender;

/// The longest wait for anything in the proxy.
const PATIENCE: Duration = Duration::from_secs(120);
const CHECKSUM_REQUIRED: &str = "HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n\
    Content-MD5 OR x-amz-checksum- HTTP header is required";

#[derive(Clone)]
pub(crate) enum Fault {
    /// Responds with this status without forwarding the request.
    Status(&'static str),
    /// Forwards the request, but responds with an error.
    LoseResponse,
    /// Closes the connection without a response.
    Disconnect,
    /// Rejects a request without a checksum, like a bucket with Object Lock.
    RequireChecksum,
    /// Rejects a request with a checksum, like a server that does not know the header.
    RejectChecksum,
    /// Never responds.
    Hang,
    /// Closes the connection before the last bytes of the response.
    Short,
    /// Reports the request with a sender, and forwards the request once that sender is dropped.
    Pause(UnboundedSender<mpsc::Sender<()>>),
}

struct Rule {
    method: &'static str,
    path_part: &'static str,
    fault: Fault,
    times: usize,
}

/// The server moto with the bucket `backups`, and the proxy in front of it.
pub(crate) struct S3 {
    moto: Child,
    proxy: SocketAddr,
    rule: Arc<Mutex<Option<Rule>>>,
}

impl S3 {
    pub(crate) fn start() -> Self {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tools/servers/moto.sh");
        let mut command = Command::new(script);
        command.arg("serve").stdin(Stdio::piped()).stdout(Stdio::piped());
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let proxy = listener.local_addr().unwrap();
        let mut s3 = Self { moto: command.spawn().unwrap(), proxy, rule: Arc::default() };

        let mut port = String::new();
        BufReader::new(s3.moto.stdout.take().unwrap()).read_line(&mut port).unwrap();
        let port: u16 = port.trim().parse().expect("tools/servers/moto.sh prints its port");
        let server = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let request =
            format!("PUT /backups HTTP/1.1\r\nHost: {server}\r\nContent-Length: 0\r\n\r\n");
        assert!(forward(server, request.as_bytes()).unwrap().starts_with(b"HTTP/1.1 200"));

        let rule = Arc::clone(&s3.rule);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let rule = Arc::clone(&rule);
                thread::spawn(move || serve(client, server, &rule));
            }
        });
        s3
    }

    /// Returns a location that ignores the environment, has fixed credentials, and reaches nothing
    /// but the proxy.
    pub(crate) fn location(&self, url: &str, extra: &[(&str, &str)]) -> Location {
        let endpoint = format!("http://{}", self.proxy);
        let options = [
            ("AWS_ENDPOINT", endpoint.as_str()),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ACCESS_KEY_ID", "test"),
            ("AWS_SECRET_ACCESS_KEY", "test"),
            // These two override any HTTP proxy that the environment names.
            ("AWS_PROXY_URL", endpoint.as_str()),
            ("AWS_PROXY_EXCLUDES", "127.0.0.1"),
        ];
        let options = options.iter().chain(extra).map(|(k, v)| (k.to_string(), v.to_string()));
        Location::parse(url).unwrap().with_s3_options(options)
    }

    /// Replaces the contents of every object below a prefix with as many zeros.
    pub(crate) async fn overwrite_objects(&self, prefix: &str) {
        let bucket = AmazonS3Builder::new()
            .with_bucket_name("backups")
            .with_endpoint(format!("http://{}", self.proxy))
            .with_allow_http(true)
            .with_access_key_id("test")
            .with_secret_access_key("test")
            .with_proxy_url(format!("http://{}", self.proxy))
            .with_proxy_excludes("127.0.0.1")
            .build()
            .unwrap();
        let objects: Vec<_> = bucket.list(Some(&prefix.into())).try_collect().await.unwrap();
        for object in objects {
            let zeros = vec![0_u8; usize::try_from(object.size).unwrap()];
            bucket.put(&object.location, zeros.into()).await.unwrap();
        }
    }

    /// Applies `fault` to the next `times` matching requests, and replaces the previous fault.
    pub(crate) fn inject(
        &self,
        method: &'static str,
        path_part: &'static str,
        fault: Fault,
        times: usize,
    ) {
        *self.rule.lock() = Some(Rule { method, path_part, fault, times });
    }

    /// Returns whether the fault has been applied as often as requested.
    pub(crate) fn is_spent(&self) -> bool {
        self.rule.lock().as_ref().is_some_and(|rule| rule.times == 0)
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        let _ = self.moto.kill();
        let _ = self.moto.wait();
    }
}

/// Serves one request. Like moto, the proxy then closes the connection.
fn serve(mut client: TcpStream, server: SocketAddr, rule: &Mutex<Option<Rule>>) -> io::Result<()> {
    client.set_read_timeout(Some(PATIENCE))?;
    let (line, request) = read_request(&client)?;
    let fault = (rule.lock().as_mut())
        .filter(|rule| rule.times > 0 && line.starts_with(rule.method))
        .filter(|rule| line.contains(rule.path_part))
        .map(|rule| {
            rule.times -= 1;
            rule.fault.clone()
        });
    let status = |status| {
        format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").into_bytes()
    };
    let has_checksum = || String::from_utf8_lossy(&request).contains("\r\nx-amz-checksum-sha256:");
    let response = match fault {
        Some(Fault::RequireChecksum) if !has_checksum() => CHECKSUM_REQUIRED.into(),
        Some(Fault::RejectChecksum) if has_checksum() => status("400 Bad Request"),
        None | Some(Fault::RequireChecksum | Fault::RejectChecksum) => forward(server, &request)?,
        Some(Fault::Disconnect) => return Ok(()),
        Some(Fault::Status(text)) => status(text),
        Some(Fault::LoseResponse) => {
            forward(server, &request)?;
            status("500 Internal Server Error")
        }
        Some(Fault::Hang) => return io::copy(&mut client, &mut io::sink()).map(drop),
        Some(Fault::Short) => {
            let mut response = forward(server, &request)?;
            response.pop();
            response
        }
        Some(Fault::Pause(report)) => {
            let (resume, resumed) = mpsc::channel();
            let _ = report.send(resume);
            let _ = resumed.recv_timeout(PATIENCE);
            forward(server, &request)?
        }
    };
    client.write_all(&response)
}

/// Returns the request's first line, and the whole request.
fn read_request(client: &TcpStream) -> io::Result<(String, Vec<u8>)> {
    let (mut reader, mut head) = (BufReader::new(client), String::new());
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let length = (head.to_ascii_lowercase().lines())
        .find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    Ok((head.lines().next().unwrap().to_owned(), [head.as_bytes(), &body].concat()))
}

fn forward(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let (mut stream, mut response) = (TcpStream::connect(server)?, Vec::new());
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(request)?;
    stream.read_to_end(&mut response)?;
    Ok(response)
}
