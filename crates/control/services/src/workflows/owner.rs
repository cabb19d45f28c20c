//! The resource that lists the backups of members: their service, or else their own application.

use dujiang_api::Kind as _;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::deletion::FinalBackupSpec;
use dujiang_api::service::Service;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_store::Txn;

/// The resource whose status lists the backups of a set of members.
pub(super) enum Owner {
    Service(Box<Service>),
    Application(Box<Application>),
}

impl Owner {
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Service(service) => service.name(),
            Self::Application(application) => application.name(),
        }
    }

    pub(super) fn id(&self) -> &str {
        match self {
            Self::Service(service) => service.id(),
            Self::Application(application) => application.id(),
        }
    }

    /// The backups, oldest first.
    pub(super) fn backups(&self) -> &[FileBackup] {
        match self {
            Self::Service(service) => &service.status.backups,
            Self::Application(application) => application.status.member_backup_list(),
        }
    }

    pub(super) fn backups_mut(&mut self) -> &mut Vec<FileBackup> {
        match self {
            Self::Service(service) => &mut service.status.backups,
            Self::Application(application) => {
                let stored = application.status.member_backups.get_or_insert_default();
                &mut stored.backups
            }
        }
    }

    /// Why the last backup or test restore has failed.
    pub(super) fn failure_mut(&mut self) -> &mut Option<String> {
        match self {
            Self::Service(service) => &mut service.status.backup_failure,
            Self::Application(application) => {
                let stored = application.status.member_backups.get_or_insert_default();
                &mut stored.backup_failure
            }
        }
    }

    /// Fails unless the final backup with this name is of the owner's kind and class.
    pub(super) fn check_source(&self, name: &str, source: &FinalBackupSpec) -> ApiResult<()> {
        match self {
            Self::Service(service) if source.class.as_ref() != Some(&service.spec.class) => {
                Err(rejected(format!(
                    "{name} is not the backup of a service of the class {}",
                    service.spec.class
                )))
            }
            Self::Application(_) if source.source_kind != ApplicationSpec::KIND => Err(rejected(
                format!("{name} is not the backup of an application's members"),
            )),
            _ => Ok(()),
        }
    }

    /// Adds the write of the resource to `txn`.
    pub(super) fn save(&self, txn: &mut Txn) -> ApiResult<()> {
        match self {
            Self::Service(service) => txn.save(&**service)?,
            Self::Application(application) => txn.save(&**application)?,
        }
        Ok(())
    }
}
