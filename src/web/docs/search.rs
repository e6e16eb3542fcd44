//! Searches the documentation for sections that contain all words of a query.

use super::markdown::{Document, Section, escape};
use super::{Page, pages};

const RESULTS_MAX: usize = 30;
const WORDS_MAX: usize = 10;
/// Length of the excerpt that is shown for a section.
const EXCERPT_CHARS: usize = 220;
/// Characters of the excerpt that precede the first match.
const BEFORE_CHARS: usize = 60;

pub(super) fn results(query: &str) -> String {
    let words: Vec<String> = query.split_whitespace().take(WORDS_MAX).map(str::to_lowercase).collect();
    let mut found = Vec::new();
    for page in pages() {
        for section in Document::parse(page).sections {
            if let Some(rank) = rank(page, &section, &words) {
                found.push((rank, page, section));
            }
        }
    }
    found.sort_by_key(|(rank, _, _)| *rank);
    let heading = match found.len() {
        0 => "No section has all of these words".to_owned(),
        1 => "1 section".to_owned(),
        count if count > RESULTS_MAX => format!("The best {RESULTS_MAX} of {count} sections"),
        count => format!("{count} sections"),
    };
    let results = found.iter().take(RESULTS_MAX).map(|(_, page, section)| {
        let (address, id, title) = (page.address(), &section.id, escape(&section.title));
        let page =
            if section.level == 1 { String::new() } else { format!("<small>{}</small>", page.title()) };
        let excerpt = excerpt(&section.text, &words);
        format!("<li><a href=\"{address}#{id}\">{title}</a> {page}<p>{excerpt}</p></li>")
    });
    format!("<h1>{heading}</h1><ul class=\"results\">{}</ul>", results.collect::<String>())
}

/// Lower is better: words in headings first, then sections that contain them often. `None` if a word is missing.
fn rank(page: &Page, section: &Section, words: &[String]) -> Option<(usize, usize)> {
    let (title, text) = (section.title.to_lowercase(), section.text.to_lowercase());
    let page_title = page.title().to_lowercase();
    let (mut outside_of_title, mut count) = (0, 0);
    for word in words {
        let in_text = text.matches(word.as_str()).count();
        count += in_text;
        if title.contains(word) {
            continue;
        }
        if in_text == 0 && !page_title.contains(word) {
            return None;
        }
        outside_of_title += 1;
    }
    // A match in the page title alone does not count, since it would select every section of the page.
    let is_found = outside_of_title < words.len() || count > 0;
    is_found.then_some((outside_of_title, usize::MAX - count))
}

fn excerpt(text: &str, words: &[String]) -> String {
    let lowercase = text.to_lowercase();
    let first = words.iter().filter_map(|word| lowercase.find(word.as_str())).min().unwrap_or_default();
    let first = lowercase.get(..first).unwrap_or_default().chars().count();
    let start = first.saturating_sub(BEFORE_CHARS);
    let part: String = text.chars().skip(start).take(EXCERPT_CHARS).collect();
    // The beginning of the first word may be missing.
    let parts = part.split_whitespace().skip(usize::from(start > 0));
    let mark = |part: &str| {
        let is_wanted = words.iter().any(|word| part.to_lowercase().contains(word));
        if is_wanted { format!("<mark>{}</mark>", escape(part)) } else { escape(part) }
    };
    parts.map(mark).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_sections_with_words_in_heading_first() {
        let html = results("Persistent VOLUMES");
        let first = html.split("<li>").nth(1).unwrap();
        assert!(first.starts_with("<a href=\"volumes#persistent-volumes\">"), "{first}");
        assert!(first.contains("<mark>"), "{first}");
        assert!(results("xyzzy <b>").starts_with("<h1>No section"));
    }

    #[test]
    fn cuts_excerpts_between_characters() {
        let text = format!("{} wörd <x>", "äöü ".repeat(100));
        assert!(excerpt(&text, &["wörd".to_owned()]).ends_with("äöü <mark>wörd</mark> &lt;x&gt;"));
        assert_eq!(excerpt("", &["a".to_owned()]), "");
    }
}
