//! Rewrites the links in proxied HTML pages, so that links to the same host go through the proxy.

/// Maximum size in bytes of a page whose links are rewritten.
pub(super) const MAX_PAGE_BYTES: usize = 4 << 20;

/// Attributes that hold a URL, according to the index of attributes in the HTML specification.
const URL_ATTRIBUTES: [&[u8]; 15] = [
    b"href",
    b"src",
    b"action",
    b"formaction",
    b"cite",
    b"background",
    b"poster",
    b"longdesc",
    b"icon",
    b"codebase",
    b"manifest",
    b"profile",
    b"usemap",
    b"data",
    b"classid",
];
/// Elements whose content is not markup.
const RAW_TEXT_ELEMENTS: [&[u8]; 2] = [b"script", b"style"];

/// Rewrites a link so that it goes through the proxy. `proxy_path` is the proxy's own path, and `authority` is the host
/// and port of the proxied target. Returns `None` if the link needs no rewriting because it is relative, points to
/// another host, or already goes through the proxy.
pub(super) fn rewrite_link(link: &str, proxy_path: &str, authority: &str) -> Option<String> {
    let path = ["http://", "https://"]
        .iter()
        .find_map(|scheme| link.strip_prefix(scheme)?.strip_prefix(authority))
        .or_else(|| Some(link).filter(|l| l.starts_with('/') && !l.starts_with("//")))?;
    let is_same_authority = path.is_empty() || path.starts_with(['/', '?', '#']);
    (is_same_authority && !path.starts_with(proxy_path)).then(|| format!("{proxy_path}{path}"))
}

/// Returns the page with its links rewritten and everything else unchanged.
pub(super) fn rewrite_page(page: &[u8], proxy_path: &str, authority: &str) -> Vec<u8> {
    let mut scanner = HtmlScanner { page, offset: 0, copied: 0, out: Vec::with_capacity(page.len() + page.len() / 8) };
    while let Some(name) = scanner.next_tag() {
        while let Some((attribute, from, to)) = scanner.next_attribute() {
            let is_link = URL_ATTRIBUTES.iter().any(|known| attribute.eq_ignore_ascii_case(known));
            let text = std::str::from_utf8(&page[from..to]).ok().filter(|_| is_link);
            if let Some(link) = text.and_then(|t| rewrite_link(t, proxy_path, authority)) {
                scanner.replace(from, to, link.as_bytes());
            }
        }
        if let Some(raw_element) = RAW_TEXT_ELEMENTS.iter().find(|r| name.eq_ignore_ascii_case(r)) {
            scanner.skip_raw_text(raw_element);
        }
    }
    scanner.out.extend_from_slice(&page[scanner.copied..]);
    scanner.out
}

struct HtmlScanner<'a> {
    page: &'a [u8],
    offset: usize,
    /// Number of bytes of the page that have been copied to `out`.
    copied: usize,
    out: Vec<u8>,
}

impl<'a> HtmlScanner<'a> {
    fn peek(&self) -> Option<u8> {
        self.page.get(self.offset).copied()
    }
    fn take_while(&mut self, predicate: impl Fn(u8) -> bool) -> &'a [u8] {
        let from = self.offset;
        while self.peek().is_some_and(&predicate) {
            self.offset += 1;
        }
        &self.page[from..self.offset]
    }
    /// Advances to the next opening tag and returns its name.
    fn next_tag(&mut self) -> Option<&'a [u8]> {
        loop {
            self.take_while(|b| b != b'<');
            self.peek()?;
            self.offset += 1;
            if self.page[self.offset..].starts_with(b"!--") {
                self.skip_past(b"-->");
            } else if self.peek()?.is_ascii_alphabetic() {
                return Some(self.take_while(|b| b.is_ascii_alphanumeric() || b == b'-'));
            }
        }
    }
    /// Advances to the tag's next attribute that has a value. Returns its name, and the start and end offsets of its
    /// value, or `None` at the end of the tag.
    fn next_attribute(&mut self) -> Option<(&'a [u8], usize, usize)> {
        loop {
            self.take_while(|b| b.is_ascii_whitespace() || b == b'/');
            if self.peek()? == b'>' {
                return None;
            }
            let name = self.take_while(|b| !b.is_ascii_whitespace() && !matches!(b, b'=' | b'>' | b'/'));
            self.take_while(|b| b.is_ascii_whitespace());
            if self.peek()? != b'=' {
                // Skip an attribute that has no value. If it has no name either, advance by one byte to make progress.
                if name.is_empty() {
                    self.offset += 1;
                }
                continue;
            }
            self.offset += 1;
            self.take_while(|b| b.is_ascii_whitespace());
            let quote = self.peek().filter(|q| matches!(q, b'"' | b'\''));
            self.offset += usize::from(quote.is_some());
            let from = self.offset;
            self.take_while(|b| quote.map_or(!b.is_ascii_whitespace() && b != b'>', |q| b != q));
            let to = self.offset;
            self.offset = (self.offset + usize::from(quote.is_some())).min(self.page.len());
            return Some((name, from, to));
        }
    }
    fn replace(&mut self, from: usize, to: usize, replacement: &[u8]) {
        self.out.extend_from_slice(&self.page[self.copied..from]);
        self.out.extend_from_slice(replacement);
        self.copied = to;
    }
    fn skip_past(&mut self, end: &[u8]) {
        let rest = &self.page[self.offset..];
        let found = rest.windows(end.len()).position(|w| w.eq_ignore_ascii_case(end));
        self.offset += found.map_or(rest.len(), |p| p + end.len());
    }
    fn skip_raw_text(&mut self, name: &[u8]) {
        self.skip_past(&[b"</", name].concat());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: &str = "/api/v1/namespaces/a/pods/b:80/proxy";

    fn rewritten(page: &str) -> String {
        String::from_utf8(rewrite_page(page.as_bytes(), BASE, "10.0.0.1:80")).expect("text")
    }

    #[test]
    fn links_to_the_same_host_go_through_the_proxy() {
        let cases = [
            ("/x", Some("/x")),
            ("/", Some("/")),
            ("http://10.0.0.1:80/y?z", Some("/y?z")),
            ("https://10.0.0.1:80", Some("")),
            ("http://10.0.0.1:8080/y", None),
            ("http://example.com/", None),
            ("//example.com/x", None),
            ("x/y", None),
            ("#here", None),
            ("/api/v1/namespaces/a/pods/b:80/proxy/x", None),
        ];
        for (link, expected) in cases {
            assert_eq!(rewrite_link(link, BASE, "10.0.0.1:80"), expected.map(|path| format!("{BASE}{path}")), "{link}");
        }
    }

    #[test]
    fn only_the_links_in_a_page_are_rewritten() {
        let page = "<!doctype html><!-- <a href=\"/no\"> --><A class=x HREF='/a'>/b</A><img src=/c><script>\
                    if (a < b) '<a href=\"/no\">'</script><form action = \"/d\" disabled><a href=e>";
        let expected = page
            .replace("'/a'", &format!("'{BASE}/a'"))
            .replace("=/c", &format!("={BASE}/c"))
            .replace("\"/d\"", &format!("\"{BASE}/d\""));
        assert_eq!(rewritten(page), expected);
    }

    #[test]
    fn malformed_pages_do_not_panic() {
        for page in [
            "<",
            "<a",
            "<a href",
            "<a href=",
            "<a href='/x",
            "<a =",
            "<a = '>",
            "< a href='/x'>",
            "<!--",
            "\u{0}<a\u{0}",
        ] {
            let _ = rewritten(page);
        }
        assert_eq!(rewritten("<a href='/x"), format!("<a href='{BASE}/x"));
        assert_eq!(rewrite_page(b"\xff<a href='\xff/'>\xff", BASE, ""), b"\xff<a href='\xff/'>\xff");
    }
}
