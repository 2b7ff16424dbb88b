//! The handles through which a [`Node`] offers its features.
//!
//! A handle is the node under another type, so it costs nothing, and has the node's identity and
//! consistency. Its methods are in the modules that implement the feature.

use ref_cast::{RefCastCustom, ref_cast_custom};

use crate::node::Node;

macro_rules! handles {
    ($($(#[$doc:meta])* $visibility:vis $method:ident: $name:ident;)*) => {$(
        $(#[$doc])*
        #[derive(RefCastCustom)]
        #[repr(transparent)]
        $visibility struct $name {
            pub(crate) node: Node,
        }

        impl $name {
            #[ref_cast_custom]
            const fn of(node: &Node) -> &Self;
        }

        impl Node {
            $(#[$doc])*
            #[must_use]
            $visibility const fn $method(&self) -> &$name {
                $name::of(self)
            }
        }
    )*};
}

handles! {
    /// The methods for users, permissions, sessions, the keys of the cluster and the audit log.
    pub access: AccessHandle;
    /// The methods for making, listing and verifying backups.
    pub backups: BackupsHandle;
    /// The methods for the definitions of tables, and how current this node's copy of them is.
    pub catalog: CatalogHandle;
    /// The methods for membership, leadership, upgrades, checks of replicas and recovery.
    pub cluster: ClusterHandle;
    /// The methods for deploying and finding WebAssembly functions.
    pub functions: FunctionsHandle;
    /// The methods for the databases, commands and collections of the Redis protocol.
    pub redis: RedisHandle;
    /// The methods for the parts from which queries build their own reductions.
    pub reductions: ReductionsHandle;
    /// The methods for status, metrics, health checks and `doctor`.
    pub reports: ReportsHandle;
    /// The methods for scans and counts of a part of a table.
    pub scans: ScansHandle;
    /// The methods for the tables, schemas, records and commands of services.
    pub services: ServicesHandle;
    /// The methods for splitting shards, and the policy for that.
    pub splits: SplitsHandle;
    /// The methods for the sizes of tables, slow requests, busy keys and compactions.
    pub statistics: StatisticsHandle;
    /// Assembles the types that carry out features.
    pub(crate) wiring: Wiring;
}
