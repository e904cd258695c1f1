//! The manual, embedded in the binary so that the command line and the dashboard can show it during an outage.

/// One page of the manual.
#[derive(Debug)]
pub struct ManualPage {
    /// The heading above the page in the table of contents. It is empty for the pages before the first heading.
    pub section: &'static str,
    /// The path below `docs/`, without `.md`.
    pub path: &'static str,
    /// The title in the table of contents.
    pub title: &'static str,
    /// The content, in Markdown.
    pub text: &'static str,
}

/// All pages, in the order of the table of contents.
pub static PAGES: &[ManualPage] = include!(concat!(env!("OUT_DIR"), "/pages.rs"));
