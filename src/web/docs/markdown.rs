//! Renders Markdown as HTML. Anchors and links work as they do in the repository's web view.

use std::collections::BTreeMap;

use pulldown_cmark::{CowStr, Event, Options, Parser, Tag, TagEnd, html};

use super::{Page, address_of};

#[derive(Debug, Default)]
pub(super) struct Document {
    pub html: String,
    /// One for each heading.
    pub sections: Vec<Section>,
    /// Link targets that are not embedded in the binary. Links to them are rendered as plain text.
    pub unresolved_links: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Section {
    /// 1 for the title of the page.
    pub level: usize,
    pub id: String,
    pub title: String,
    pub text: String,
}

impl Document {
    pub(super) fn parse(page: &Page) -> Self {
        let mut document = Self::default();
        let parsed: Vec<Event> = Parser::new_ext(page.markdown(), Options::ENABLE_TABLES).collect();
        let mut events = Vec::with_capacity(parsed.len());
        let mut ids: BTreeMap<String, usize> = BTreeMap::new();
        let (mut is_heading, mut is_link) = (false, true);
        for (at, event) in parsed.iter().enumerate() {
            match event {
                Event::Start(Tag::Heading { level, .. }) => {
                    let title = heading_text(parsed.get(at..).unwrap_or_default());
                    let (level, id) = (*level, unique(&mut ids, slug(&title)));
                    let section =
                        Section { level: level as usize, id: id.clone(), title, text: String::new() };
                    document.sections.push(section);
                    is_heading = true;
                    let (classes, attrs) = (Vec::new(), Vec::new());
                    events.push(Event::Start(Tag::Heading { level, id: Some(id.into()), classes, attrs }));
                    continue;
                }
                Event::End(TagEnd::Heading(_)) => is_heading = false,
                Event::Start(Tag::Link { link_type, dest_url, title, id }) => {
                    let address = document.resolve(page.path, dest_url);
                    is_link = address.is_some();
                    if let Some(address) = address {
                        let (link_type, title, id) = (*link_type, title.clone(), id.clone());
                        events.push(Event::Start(Tag::Link {
                            link_type,
                            dest_url: address.into(),
                            title,
                            id,
                        }));
                    }
                    continue;
                }
                Event::End(TagEnd::Link) if !is_link => continue,
                Event::Start(Tag::Image { link_type, dest_url, title, id }) => {
                    let address = document.resolve(page.path, dest_url).unwrap_or_default();
                    let (link_type, title, id) = (*link_type, title.clone(), id.clone());
                    events.push(Event::Start(Tag::Image { link_type, dest_url: address.into(), title, id }));
                    continue;
                }
                // A wide table scrolls on its own.
                Event::Start(Tag::Table(_)) => events.push(Event::Html("<div class=\"wide-table\">".into())),
                Event::End(TagEnd::Table) => {
                    events.extend([event.clone(), Event::Html("</div>".into())]);
                    continue;
                }
                Event::Html(text) | Event::InlineHtml(text) => {
                    events.push(Event::Text(text.clone()));
                    continue;
                }
                _ => {}
            }
            if let Some(section) = document.sections.last_mut().filter(|_| !is_heading) {
                section.add(event);
            }
            events.push(event.clone());
        }
        html::push_html(&mut document.html, events.into_iter());
        document
    }

    /// Links to the main sections.
    pub(super) fn contents(&self) -> String {
        let sections = self.sections.iter().filter(|section| section.level == 2);
        let links =
            sections.map(|Section { id, title, .. }| format!("<li><a href=\"#{id}\">{}</a>", escape(title)));
        let links: String = links.collect();
        if links.is_empty() { links } else { format!("<ul>{links}</ul>") }
    }

    /// `None` if the target is not part of the binary.
    fn resolve(&mut self, page: &str, target: &str) -> Option<String> {
        if target.starts_with('#') || target.contains("://") {
            return Some(target.to_owned());
        }
        let (file, anchor) = target.split_once('#').map_or((target, None), |(file, id)| (file, Some(id)));
        let mut path: Vec<&str> = page.split('/').collect();
        path.pop();
        for part in file.split('/') {
            if part == ".." {
                path.pop();
            } else {
                path.push(part);
            }
        }
        let path = path.join("/");
        let Some(address) = address_of(&path) else {
            self.unresolved_links.push(path);
            return None;
        };
        Some(anchor.map_or_else(|| address.to_owned(), |id| format!("{address}#{id}")))
    }
}

impl Section {
    fn add(&mut self, event: &Event) {
        match event {
            Event::Text(text) | Event::Code(text) => self.text.push_str(text),
            Event::SoftBreak | Event::HardBreak => self.text.push(' '),
            Event::End(
                TagEnd::Paragraph | TagEnd::Item | TagEnd::TableCell | TagEnd::CodeBlock | TagEnd::TableHead,
            ) => self.text.push(' '),
            _ => {}
        }
    }
}

fn heading_text(events: &[Event]) -> String {
    let inside = events.iter().take_while(|event| !matches!(event, Event::End(TagEnd::Heading(_))));
    let texts = inside.filter_map(|event| match event {
        Event::Text(text) | Event::Code(text) => Some(text.as_ref()),
        _ => None,
    });
    texts.collect()
}

/// "Stops and open requests" → "stops-and-open-requests"
fn slug(title: &str) -> String {
    let is_kept = |character: &char| character.is_alphanumeric() || matches!(character, ' ' | '-' | '_');
    title.to_lowercase().chars().filter(is_kept).map(|it| if it == ' ' { '-' } else { it }).collect()
}

/// Appends a number to `id` if an earlier heading already uses it.
fn unique(ids: &mut BTreeMap<String, usize>, id: String) -> String {
    let used = ids.entry(id.clone()).or_default();
    *used += 1;
    if *used == 1 { id } else { format!("{id}-{}", *used - 1) }
}

/// Escapes `text` for HTML content and for quoted attribute values.
pub(super) fn escape(text: &str) -> String {
    let mut escaped = String::new();
    html::push_html(&mut escaped, std::iter::once(Event::Text(CowStr::Borrowed(text))));
    escaped.replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &'static str) -> Document {
        Document::parse(&Page { path: "docs/a.md", name: "a", text })
    }

    #[test]
    fn turns_links_between_files_into_links_between_pages() {
        let document = parse(
            "[a](guides/jobs.md#run-a-job) [b](../README.md) [c](internals/decisions/0001-one-crate.md) [d](../examples/hello.json) [e](https://x/)\n\n![f](images/web-ui.png)",
        );
        let expected = "<p><a href=\"jobs#run-a-job\">a</a> <a href=\"./\">b</a> c <a href=\"examples/hello.json\">d</a> <a href=\"https://x/\">e</a></p>\n\
            <p><img src=\"images/web-ui.png\" alt=\"f\" /></p>\n";
        assert_eq!(document.html, expected);
        assert_eq!(document.unresolved_links, ["docs/internals/decisions/0001-one-crate.md"]);
    }

    #[test]
    fn gives_each_heading_its_own_anchor() {
        let document = parse("# A\n## Use `top`, or not?\nx\n## B\n## B\n");
        let ids: Vec<&str> = document.sections.iter().map(|section| section.id.as_str()).collect();
        assert_eq!(ids, ["a", "use-top-or-not", "b", "b-1"]);
        assert!(document.html.contains("<h2 id=\"use-top-or-not\">Use <code>top</code>, or not?</h2>"));
        assert!(document.contents().starts_with("<ul><li><a href=\"#use-top-or-not\">Use top, or not?</a>"));
    }

    #[test]
    fn shows_markup_as_text() {
        assert_eq!(parse("a <b>c").html, "<p>a &lt;b&gt;c</p>\n");
        assert_eq!(escape("<\"&"), "&lt;&quot;&amp;");
    }
}
