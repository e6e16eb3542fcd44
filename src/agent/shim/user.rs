//! Looks up user accounts for tasks that run as another user.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::process::{Gid, Uid};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct User {
    pub(crate) uid: Uid,
    /// Primary group.
    pub(crate) gid: Gid,
    /// All groups, including the primary one.
    pub(crate) groups: Vec<Gid>,
}

impl User {
    /// Asks the C library, which covers directory services such as LDAP. The message for an unknown user is that of Mesos.
    pub(crate) fn find(name: &str) -> Result<Self, String> {
        let user = uzers::get_user_by_name(name).ok_or_else(|| format!("No such user '{name}'"))?;
        let gid = Gid::from_raw(user.primary_group_id());
        let listed = user.groups().ok_or_else(|| format!("cannot list the groups of user '{name}'"))?;
        // The list lacks a primary group that has no name.
        let others = listed.iter().map(|group| Gid::from_raw(group.gid())).filter(|other| *other != gid);
        Ok(Self { uid: Uid::from_raw(user.uid()), gid, groups: std::iter::once(gid).chain(others).collect() })
    }

    /// The owner of a file, with the file's group as the only one.
    pub(crate) fn owner_of(path: &Path) -> std::io::Result<Self> {
        let file = fs::metadata(path)?;
        let gid = Gid::from_raw(file.gid());
        Ok(Self { uid: Uid::from_raw(file.uid()), gid, groups: vec![gid] })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_user_with_primary_group_first() {
        let root = User::find("root").unwrap();
        assert_eq!((root.uid, root.gid, root.groups[0]), (Uid::ROOT, Gid::ROOT, Gid::ROOT));
        assert!(!root.groups[1..].contains(&Gid::ROOT), "{root:?}");
    }

    #[test]
    fn names_unknown_user_in_error() {
        assert_eq!(User::find("nobody-here-has-this"), Err("No such user 'nobody-here-has-this'".to_owned()));
    }
}
