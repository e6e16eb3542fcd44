//! Looks up user accounts for tasks that run as another user.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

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
    /// Reads `/etc/passwd`, and then the output of `getent`, which covers directory services such as LDAP.
    ///
    /// The error message is the same as in Mesos.
    pub(crate) fn find(name: &str) -> Result<Self, String> {
        let passwd = fs::read_to_string("/etc/passwd").unwrap_or_default();
        let groups = fs::read_to_string("/etc/group").unwrap_or_default();
        Self::parse(name, &passwd, &groups)
            .or_else(|| Self::parse(name, &getent("passwd", Some(name)), &getent("group", None)))
            .ok_or_else(|| format!("No such user '{name}'"))
    }

    /// The owner of a file, with the file's group as the only one.
    pub(crate) fn owner_of(path: &Path) -> std::io::Result<Self> {
        let file = fs::metadata(path)?;
        let gid = Gid::from_raw(file.gid());
        Ok(Self { uid: Uid::from_raw(file.uid()), gid, groups: vec![gid] })
    }

    fn parse(name: &str, passwd: &str, groups: &str) -> Option<Self> {
        let fields: Vec<&str> = passwd
            .lines()
            .map(|line| line.split(':').collect())
            .find(|fields: &Vec<&str>| fields.first() == Some(&name))?;
        let uid = Uid::from_raw(fields.get(2)?.parse().ok()?);
        let gid = Gid::from_raw(fields.get(3)?.parse().ok()?);
        let member_of = groups.lines().filter_map(|line| {
            let mut fields = line.split(':');
            let number = fields.nth(2)?.parse().ok()?;
            fields.next()?.split(',').any(|member| member == name).then(|| Gid::from_raw(number))
        });
        let groups = std::iter::once(gid).chain(member_of.filter(|group| *group != gid)).collect();
        Some(Self { uid, gid, groups })
    }
}

fn getent(database: &str, key: Option<&str>) -> String {
    let output = Command::new("getent").arg(database).args(key).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_primary_and_supplementary_groups() {
        let passwd = "root:x:0:0::/root:/bin/sh\nweb:x:33:44::/:/bin/sh\n";
        let groups = "root:x:0:\nweb:x:44:web\nlog:x:7:adm,web\nadm:x:8:webber\n";
        let user = User::parse("web", passwd, groups).unwrap();
        assert_eq!((user.uid, user.gid), (Uid::from_raw(33), Gid::from_raw(44)));
        assert_eq!(user.groups, [Gid::from_raw(44), Gid::from_raw(7)]);
    }

    #[test]
    fn names_unknown_user_in_error() {
        assert_eq!(User::find("nobody-here-has-this"), Err("No such user 'nobody-here-has-this'".to_owned()));
    }
}
