//! Checks the flags of a master that are also settings of the cluster.

use std::path::PathBuf;

use super::{BadSetting, MasterFlags};
use crate::domain::Setting;
use crate::state::OwnSettings;

/// Without `--acme-ca-file`, which only a running master reads.
pub(super) fn own_settings(flags: &MasterFlags) -> Result<OwnSettings, BadSetting> {
    let mut own = OwnSettings::default();
    let texts = [
        (Setting::AcmeEmail, flags.acme_email.clone()),
        (Setting::AcmeDirectory, flags.acme_directory.clone()),
        (Setting::BackupEvery, flags.backup_every.clone()),
        (Setting::BackupKeep, flags.backup_keep.map(|keep| keep.to_string())),
    ];
    for (setting, value) in texts.into_iter().filter_map(|(setting, value)| Some((setting, value?))) {
        setting.check(&value).map_err(|problem| BadSetting::new(setting.flag(), value.as_str(), problem))?;
        own.0.insert(setting, value);
    }
    for (setting, path) in [(Setting::BackupDir, &flags.backup_dir), (Setting::AuditLog, &flags.audit_log)] {
        let Some(path): Option<&PathBuf> = path.as_ref() else { continue };
        let absolute = std::path::absolute(path).ok().and_then(|it| it.into_os_string().into_string().ok());
        let invalid = || BadSetting::new(setting.flag(), path.to_string_lossy(), "expected a path in UTF-8");
        own.0.insert(setting, absolute.ok_or_else(invalid)?);
    }
    let ca_file = flags.acme_ca_file.as_ref().map(|file| (Setting::AcmeCaFile, file.display().to_string()));
    for (setting, value) in own.0.clone().into_iter().chain(ca_file) {
        if let Some(required) = setting.requires().filter(|required| !own.0.contains_key(required)) {
            let problem = format!(
                "has no effect without {}; add that flag, or use 'platformd settings set'",
                required.flag()
            );
            return Err(BadSetting::new(setting.flag(), value, problem));
        }
    }
    Ok(own)
}
