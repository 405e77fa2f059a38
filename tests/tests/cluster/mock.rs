//! A mock daemon, for tests of the command line.

use std::{
    io::{BufRead, BufReader, Write},
    os::unix::net::{UnixListener, UnixStream},
    sync::{Arc, Mutex},
    thread,
};

use lifeboat_tests::{Ended, run_at_terminal, run_program};
use serde_json::{Value, json};

/// A control socket that answers by a function of the request. It never answers with `null`.
pub(crate) struct Mock {
    pub(crate) directory: tempfile::TempDir,
    requests: Arc<Mutex<Vec<Value>>>,
}

impl Mock {
    pub(crate) fn new(mut answer: impl FnMut(&Value) -> Value + Send + 'static) -> Self {
        let mock = Self { directory: tempfile::tempdir().unwrap(), requests: Arc::default() };
        let (listener, requests) =
            (UnixListener::bind(mock.socket()).unwrap(), Arc::clone(&mock.requests));
        thread::spawn(move || {
            let mut clients = Vec::new();
            for mut client in listener.incoming().flatten() {
                let Some(Ok(line)) = BufReader::new(&client).lines().next() else { return };
                let request: Value = serde_json::from_str(&line).unwrap();
                requests.lock().unwrap().push(request.clone());
                let reply = match answer(&request) {
                    Value::Null => String::new(),
                    Value::String(why) => format!("{}\n", json!({ "error": why })),
                    done => format!("{}\n", json!({ "done": done })),
                };
                let _ = client.write_all(reply.as_bytes());
                clients.push(client);
            }
        });
        mock
    }

    pub(crate) fn socket(&self) -> String {
        format!("{}/lifeboat.sock", self.directory.path().display())
    }

    fn words(&self, line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).chain(["--socket".into(), self.socket()]).collect()
    }

    pub(crate) fn run(&self, line: &str) -> Ended {
        run_program(&self.words(line)).unwrap()
    }

    pub(crate) fn typing(&self, line: &str, typed: &str) -> Ended {
        run_at_terminal(&self.words(line), typed).unwrap()
    }

    pub(crate) fn asked(&self, key: &str, value: impl Into<Value>) -> Vec<Value> {
        let value = value.into();
        self.requests.lock().unwrap().iter().filter(|it| it[key] == value).cloned().collect()
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        // A connection without a request ends the thread.
        let _ = UnixStream::connect(self.socket());
    }
}

#[track_caller]
pub(crate) fn check(ended: &Ended, code: i32, says: &[&str]) {
    let text = ended.text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(ended.code, Some(code), "{}", ended.text);
    for words in says {
        assert!(text.contains(words), "no {words:?} in:\n{}", ended.text);
    }
}
