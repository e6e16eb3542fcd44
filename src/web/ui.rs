//! The static files of the web UI.

use crate::api::WebFile;

macro_rules! embed {
    ($($path:literal)*) => { &[$(($path, include_bytes!(concat!("ui/", $path)))),*] };
}

/// Each file with its path below `/ui/`.
const FILES: &[(&str, &[u8])] = embed! {
    "index.html" "icon.svg" "style.css"
    "actions.js" "api.js" "autoscaling.js" "boot.js" "brake.js" "colours.js" "controls.js" "datacenters.js" "deployment.js"
    "dialog.js" "format.js" "graphs.js" "html.js" "login.js" "machines.js" "main.js" "palette.js" "problems.js" "resources.js" "router.js" "session.js" "status.js"
    "store.js" "topology.js"
    "views/agent.js" "views/agents.js" "views/app.js" "views/apps.js" "views/cluster.js" "views/edit.js"
    "views/events.js" "views/flags.js" "views/form.js" "views/frameworks.js" "views/hosts.js" "views/job-form.js"
    "views/jobs.js" "views/keys.js" "views/logs.js" "views/overview.js" "views/pending.js" "views/quotas.js"
    "views/project.js" "views/reference.js" "views/releases.js" "views/versions.js" "views/volumes.js"
};

pub(super) fn file(path: &str) -> Option<WebFile> {
    FILES.iter().find(|(known, _)| *known == path).map(|(_, content)| super::web_file(path, *content))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use super::*;

    /// Limit for the uncompressed size of all files together.
    const TOTAL_BYTES_MAX: usize = 300_000;

    #[test]
    fn embeds_every_file_within_size_limit() {
        let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/web/ui");
        let names = |sub: &str| -> Vec<String> {
            let entries = fs::read_dir(dir.join(sub)).unwrap().map(|entry| entry.unwrap());
            let files = entries.filter(|entry| entry.file_type().unwrap().is_file());
            files.map(|entry| format!("{sub}{}", entry.file_name().to_str().unwrap())).collect()
        };
        let existing: BTreeSet<String> = names("").into_iter().chain(names("views/")).collect();
        let embedded: BTreeSet<String> = FILES.iter().map(|(path, _)| (*path).to_owned()).collect();
        assert_eq!(embedded, existing);
        let total: usize = FILES.iter().map(|(_, content)| content.len()).sum();
        assert!(total <= TOTAL_BYTES_MAX, "{total} bytes");
    }

    #[test]
    fn loads_no_external_resources() {
        for (path, content) in FILES {
            let text = std::str::from_utf8(content).unwrap();
            for mark in ["src=\"http", "src=\"//", "url(http", "from 'http", "@import"] {
                assert!(!text.contains(mark), "{path}: {mark}");
            }
        }
    }
}
