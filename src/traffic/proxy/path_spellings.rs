//! What an app may make of the path of a request. Servers decode and normalize paths in different ways, so a path counts
//! as protected if any of them could take it for a protected one.

use percent_encoding::percent_decode_str;

/// Some servers decode a path again after a rewrite.
const DECODINGS_MAX: usize = 3;

/// Whether an app may take `path` for one that starts with one of `prefixes`, which are in lowercase.
pub fn may_start_with(path: &str, prefixes: &[String]) -> bool {
    may_match(path, |reading| prefixes.iter().any(|prefix| reading.starts_with(prefix.as_str())))
}

/// Whether an app may take `path` for `prefix` or for a path below it.
pub fn may_be_below(path: &str, prefix: &str) -> bool {
    let prefix = prefix.to_ascii_lowercase();
    may_match(path, |reading| {
        reading.strip_prefix(&prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    })
}

fn may_match(path: &str, matches: impl Fn(&str) -> bool) -> bool {
    let may_match = |path: &str| normalize(path).is_none_or(|reading| matches(&reading));
    // Servlet containers drop the parameters of a segment before they decode it.
    may_match(path)
        || path.contains(';')
            && may_match(&path.split('/').map(without_parameters).collect::<Vec<_>>().join("/"))
}

fn without_parameters(segment: &str) -> &str {
    segment.split(';').next().unwrap_or_default()
}

/// `None` if it may be any path.
fn normalize(path: &str) -> Option<String> {
    let mut decoded = path.to_owned();
    for _ in 0..DECODINGS_MAX {
        decoded = percent_decode_str(&decoded).decode_utf8_lossy().into_owned();
    }
    let is_decoded = percent_decode_str(&decoded).eq(decoded.bytes());
    // By way of capitals, since some letters beyond ASCII have one within it.
    let letters = decoded
        .chars()
        .filter(|it| !it.is_control())
        .flat_map(char::to_uppercase)
        .flat_map(char::to_lowercase);
    let path: String = letters.map(|it| if it == '\\' { '/' } else { it }).collect();
    // A parser of URLs takes what follows two slashes for a host.
    let rest = path.strip_prefix('/').filter(|rest| is_decoded && !rest.starts_with('/'))?;
    let mut reading = String::new();
    for segment in rest.split('/').map(|segment| without_parameters(segment).trim()) {
        match segment.trim_end_matches(['.', ' ']) {
            "" if segment.contains("..") => return None,
            "" => {}
            _ => reading.extend(["/", segment.trim_end_matches(['.', ' '])]),
        }
    }
    Some(reading)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_path_however_it_is_spelled() {
        let spellings = [
            "/ops/admin",
            "/OPS/Admin/",
            "/ops/%61dmin",
            "/ops%2Fadmin",
            "/ops/%2561dmin",
            "/ops/%2525252561dmin",
            "/ops//admin",
            "/ops/./admin",
            "/ops\\admin",
            "/x/../ops/admin",
            "/x/%2e%2e/ops/admin",
            "/x/..;/ops/admin",
            "/ops;a=1/admin;b",
            "/ops;a%2fb/admin",
            "//example.com/ops/admin",
            "/ops./admin%20",
            "/ops/ad%09min",
            "/ops/adm%C4%B1n",
            "*",
        ];
        for path in spellings {
            assert!(may_start_with(path, &["/ops/admin".to_owned()]), "{path}");
            assert!(may_be_below(path, "/ops/Admin"), "{path}");
        }
        assert!(
            may_start_with("/admin.json", &["/admin".to_owned()]) && !may_be_below("/admin.json", "/admin")
        );
    }

    #[test]
    fn leaves_other_paths_open() {
        for path in [
            "/",
            "/ops",
            "/shop/ops/admin",
            "/a//b",
            "/a%2Fb",
            "/100%25",
            "/%C3%BCber",
            "/a..b",
            "/x;ops/admin",
        ] {
            assert!(!may_start_with(path, &["/ops/admin".to_owned()]), "{path}");
        }
    }
}
