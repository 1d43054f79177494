//! Stopping and reloading a node, and its notifications to the service manager.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use dockless_runtime::disk::{RealDisk, write_file_durable};
use dockless_testkit::Process;
use dockless_testkit::command::{on, run_with};
use dockless_testkit::process::Options;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The socket of a service manager, and options for a node that notifies it.
fn service_manager() -> (TempDir, UnixDatagram, Options) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify.sock");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let environment = vec![("NOTIFY_SOCKET".to_owned(), path.to_str().unwrap().to_owned())];
    (directory, socket, Options { environment, ..Options::default() })
}

/// The next notification.
fn told(socket: &UnixDatagram) -> String {
    let mut buffer = [0; 256];
    let length = socket.recv(&mut buffer).expect("the node tells its state within a minute");
    String::from_utf8_lossy(&buffer[..length]).into_owned()
}

#[test]
fn the_service_manager_is_notified_of_each_state() {
    let (_directory, socket, options) = service_manager();
    let node = Process::start(&options);
    assert_eq!(told(&socket), "READY=1\n");
    node.signal(Signal::HUP);
    assert!(told(&socket).starts_with("RELOADING=1\nMONOTONIC_USEC="));
    assert_eq!(told(&socket), "READY=1\n");
    let (status, _) = node.stop();
    assert_eq!(told(&socket), "STOPPING=1\n");
    assert_eq!(status.code(), Some(0));
}

#[tokio::test]
async fn a_reload_applies_log_settings_and_ignores_an_invalid_file() {
    let (directory, socket, mut options) = service_manager();
    let file = directory.path().join("dockless.toml");
    let write = |text: &str| write_file_durable(&RealDisk, &file, text.as_bytes(), false).unwrap();
    write("log.access = false\n");
    options.arguments = vec!["--config".to_owned(), file.to_str().unwrap().to_owned()];
    let node = Process::start(&options);
    let _ = told(&socket);
    let reload = || {
        node.signal(Signal::HUP);
        (told(&socket), told(&socket))
    };
    let client = node.client();
    let _ = client.get("/v2/").header("user-agent", "unseen").send().await.expect(200);
    write("log.acess = true\n");
    let _ = reload();
    let _ = client.get("/v2/").header("user-agent", "still-unseen").send().await.expect(200);
    write("log.access = true\n");
    let _ = reload();
    let _ = client.get("/v2/").header("user-agent", "seen").send().await.expect(200);
    let _ = node.stderr_line("user_agent=seen");
    let logged = node.stderr();
    assert!(!logged.contains("unseen"), "{logged}");
    assert!(logged.contains("unknown key `log.acess`"), "{logged}");
}

#[tokio::test]
async fn the_node_waits_for_a_running_request_until_a_second_signal() {
    let (_directory, socket, options) = service_manager();
    for twice in [false, true] {
        let node = Process::start(&options);
        assert_eq!(told(&socket), "READY=1\n");
        let begun = node.client().post("/v2/a/blobs/uploads/").send().await.expect(202);
        let head = format!(
            "PATCH {} HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 4\r\nconnection: close\r\n\r\n",
            begun.location()
        );
        let mut stream = tokio::net::TcpStream::connect(node.address()).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        // `100 Continue` means that the request is being processed.
        let mut buffer = [0; 64];
        let length = stream.read(&mut buffer).await.unwrap();
        assert!(buffer[..length].starts_with(b"HTTP/1.1 100 Continue\r\n"), "{}", buffer.escape_ascii());
        node.signal(Signal::TERM);
        assert_eq!(told(&socket), "STOPPING=1\n");
        if twice {
            assert_eq!(node.stop().0.code(), Some(1));
        } else {
            stream.write_all(b"data").await.unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.unwrap();
            assert!(answer.contains("HTTP/1.1 202"), "{answer}");
            assert_eq!(node.wait().code(), Some(0));
        }
    }
}

#[test]
fn the_stop_command_ends_the_node_and_waits_for_that() {
    let node = Process::start(&Options::default());
    assert_eq!(on(&node.data(), &["stop"]).expect(0).stdout, "stopped\n");
    let _ = node.stderr_line("stopped");
    on(&node.data(), &["stop"]).expect(4);
}

/// The crash itself is rare, so this reads the debug output of the glibc loader, which lists the handlers that it calls.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[test]
fn no_exit_handler_runs_beside_the_threads_of_a_node() {
    let directory = tempfile::tempdir().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (data, address) = (directory.path().to_str().unwrap(), taken.local_addr().unwrap().to_string());
    let ended = run_with(&[("LD_DEBUG", "files")], &["serve", "--data", data, "--listen", &address]);
    let ended = ended.expect(1);
    ended.assert_stderr("calling init");
    assert!(!ended.stderr.contains("calling fini"), "{}", ended.stderr);
}

#[test]
fn healthcheck_gives_up_on_a_node_that_does_not_answer() {
    let node = Process::start(&Options::default());
    node.signal(Signal::STOP);
    on(&node.data(), &["healthcheck"]).expect(4).assert_stderr("has not answered within 10 s");
}
