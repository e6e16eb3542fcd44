//! Users and the hashes of their passwords, in the format of `htpasswd`.

use std::ops::RangeInclusive;

const USERS_MAX: usize = 500;
/// Each step doubles the time of a check, which is about a second at the highest cost.
const COSTS: RangeInclusive<u32> = 4..=14;
/// The salt and the hash, after the version and the cost.
const HASH_CHARS: usize = 53;

/// No message quotes the file, which may have a password by mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordFileError {
    #[error("it is not text in UTF-8; save it as UTF-8")]
    Encoding,
    #[error("it has no user; create a line with 'htpasswd -nB USER'")]
    Empty,
    #[error("it has more than {USERS_MAX} users; remove some")]
    TooManyUsers,
    #[error("line {0} is not USER:HASH with a hash of bcrypt; create it with 'htpasswd -nB USER'")]
    Line(usize),
    #[error("the hash in line {0} has a cost outside of 4 to 14; create it with 'htpasswd -nB -C 10 USER'")]
    Cost(usize),
    #[error("line {0} repeats a user; remove one of the lines")]
    Repeated(usize),
}

/// Each user with the hash. Blank lines and comments are skipped.
///
/// # Errors
/// At the first line that cannot be used, so that no part of a damaged file takes effect.
pub fn parse_password_file(bytes: &[u8]) -> Result<Vec<(&str, &str)>, PasswordFileError> {
    let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let lines = text.ok_or(PasswordFileError::Encoding)?.lines();
    let lines = lines.map(|line| line.trim_start_matches('\u{feff}').trim()).zip(1..);
    let mut users: Vec<(&str, &str)> = Vec::new();
    for (line, number) in lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
        // nginx allows a comment as the third field.
        let mut fields = line.split(':');
        let (user, hash) = (fields.next().unwrap_or_default(), fields.next().unwrap_or_default());
        let cost = bcrypt_cost(hash).filter(|_| !user.is_empty() && !user.contains(char::is_control));
        if !COSTS.contains(&cost.ok_or(PasswordFileError::Line(number))?) {
            return Err(PasswordFileError::Cost(number));
        } else if users.iter().any(|(other, _)| *other == user) {
            return Err(PasswordFileError::Repeated(number));
        } else if users.len() == USERS_MAX {
            return Err(PasswordFileError::TooManyUsers);
        }
        users.push((user, hash));
    }
    if users.is_empty() { Err(PasswordFileError::Empty) } else { Ok(users) }
}

fn bcrypt_cost(hash: &str) -> Option<u32> {
    let rest = ["$2a$", "$2b$", "$2y$"].into_iter().find_map(|version| hash.strip_prefix(version))?;
    let (cost, rest) = rest.split_once('$')?;
    let is_encoded = rest.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"./".contains(&byte));
    cost.parse().ok().filter(|_| cost.len() == 2 && rest.len() == HASH_CHARS && is_encoded)
}

#[cfg(test)]
mod tests {
    use super::PasswordFileError::*;
    use super::*;

    fn hash(cost: &str) -> String {
        format!("$2y${cost}${}", "a".repeat(HASH_CHARS))
    }

    #[test]
    fn reads_files_as_editors_save_them() {
        let hash = hash("05");
        for text in [
            format!("ann:{hash}\n\nJosé:{hash}\n\n"),
            format!("\u{feff}ann:{hash}\r\n\u{feff}José:{hash}"),
            format!("# the team\n  ann:{hash} \nJosé:{hash}:since May\n"),
        ] {
            assert_eq!(parse_password_file(text.as_bytes()).unwrap(), [("ann", &*hash), ("José", &*hash)]);
        }
    }

    #[test]
    fn refuses_the_whole_file_for_one_bad_line() {
        let good = format!("ann:{}\n", hash("10"));
        for (line, error) in [
            ("bob:word".to_owned(), Line(2)),
            ("bob:$apr1$5dK0v2bJ$0n1vFZ0Wm3X7cQy8pL2aT/".to_owned(), Line(2)),
            (format!(":{}", hash("05")), Line(2)),
            (format!("bob:{}a", hash("05")), Line(2)),
            (format!("bob:{}", hash("31")), Cost(2)),
            (good.clone(), Repeated(2)),
            ("b\0o\0b\0".to_owned(), Encoding),
        ] {
            assert_eq!(parse_password_file(format!("{good}{line}").as_bytes()), Err(error), "{line}");
        }
        assert_eq!(parse_password_file(b"# nobody\n"), Err(Empty));
        let many: String = (0..=USERS_MAX).map(|number| format!("{number}{good}")).collect();
        assert_eq!(parse_password_file(many.as_bytes()), Err(TooManyUsers));
    }
}
