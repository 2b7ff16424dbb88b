//! The option for reaching S3, which `import` and `export` share.

use breccia_files::Credentials;
use clap::Args;

/// How requests to S3 are signed.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct S3Args {
    /// If the AWS_… environment variables have no credentials for S3, get them from the metadata
    /// service of the cloud instance, instead of sending unsigned requests
    #[arg(long)]
    instance_credentials: bool,
}

impl S3Args {
    /// The credentials to use if the environment has none.
    pub const fn credentials(self) -> Credentials {
        if self.instance_credentials { Credentials::Instance } else { Credentials::Anonymous }
    }
}
