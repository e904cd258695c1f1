//! The tests run the recipes of the guide, with small edits, against a server that plays back responses.

mod loading;
mod stores;
mod targets;
mod templates;

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpListener,
    sync::mpsc,
};

const MAIL: &str = "acme-mail";
const DATABASE: &str = "acme-db";
const CONFIG: &str = "acme-config";

type Edits<'a> = &'a [(&'a str, &'a str)];

fn guide_recipe(name: &str, edits: Edits<'_>) -> String {
    let mut blocks = include_str!("../../../../docs/guides/recipes.md").split("```");
    let block = blocks.find(|block| block.starts_with(&format!("yaml\nname: {name}\n"))).unwrap();
    edits.iter().fold(block["yaml\n".len()..].to_owned(), |text, (old, new)| {
        assert!(text.contains(old), "{old}");
        text.replacen(old, new, 1)
    })
}

fn load(text: &str) -> &'static crate::RecipeKind {
    crate::RecipeKind::leak(crate::parse_recipe("r.yaml", text).unwrap())
}

struct ScriptedServer {
    url: String,
    requests: mpsc::Receiver<String>,
}

impl ScriptedServer {
    /// Each response is a status, a header line or nothing, and a body, in which `ECHO` stands for the request.
    fn start(responses: &[(u16, &str, &str)]) -> Self {
        // The port stays bound, so that no other test shares its cached tokens and rate limits.
        let listener = Box::leak(Box::new(TcpListener::bind("127.0.0.1:0").unwrap()));
        let (url, (sender, requests)) =
            (format!("http://{}", listener.local_addr().unwrap()), mpsc::channel());
        let responses = Vec::from_iter(responses.iter().map(|(status, header, body)| {
            let head = format!("HTTP/1.1 {status} X\r\nconnection: close\r\n{header}");
            format!("{}\r\n\r\n{body}", head.trim_end())
        }));
        std::thread::spawn(move || {
            for response in responses {
                let (mut stream, mut request) = (BufReader::new(listener.accept().unwrap().0), String::new());
                while stream.read_line(&mut request).unwrap() > 2 {}
                let length =
                    request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                stream.by_ref().take(length.unwrap_or(0)).read_to_string(&mut request).unwrap();
                let response = response.replace("ECHO", &request);
                sender.send(request).unwrap();
                stream.get_mut().write_all(response.as_bytes()).unwrap();
            }
        });
        Self { url, requests }
    }

    /// Asserts the number of requests since the last call, and a part of each.
    #[track_caller]
    fn assert_received(&self, parts: &[&str]) {
        let requests = Vec::from_iter(self.requests.try_iter());
        assert_eq!(requests.len(), parts.len(), "{requests:#?}");
        for (request, part) in requests.iter().zip(parts) {
            assert_contains(request, part);
        }
    }
}

#[track_caller]
fn assert_contains(text: impl std::fmt::Display, part: &str) {
    assert!(text.to_string().contains(part), "`{part}` is not in: {text}");
}
