//! The background tasks of a cluster member.

use std::sync::Arc;

use crate::access::permission_sync;
use crate::cluster::disk_monitor::DiskMonitor;
use crate::cluster::driver::Driver;
use crate::cluster::join::Rejoin;
use crate::cluster::upgrade::{finish_when_ready, follow_level};
use crate::cluster::{Handle, markers, members, membership};
use crate::handles::ReportsHandle;
use crate::node::{Node, NodeInner, WeakNode};
use crate::recovery::bans;
use crate::split::seal::switch_sealed;

/// Starts the cluster's background tasks. They stop with the node's other tasks.
pub(crate) fn run(inner: &Arc<NodeInner>) {
    let NodeInner { shared, cluster: own, storage, .. } = inner.as_ref();
    let (tasks, Handle { meta, member, control, .. }) = (&shared.tasks, own);
    let node = Node::of(Arc::clone(inner));
    let stop = || tasks.stop.clone();
    let (shards, cluster) = (|| Arc::clone(&shared.shards), || Arc::clone(&shared.view));
    control.reporter.set(WeakNode::new(inner));
    tasks.spawn("replica-sync", Arc::clone(&storage.replicas).follow(stop()));
    let driver = Driver {
        node: shared.id,
        cluster: cluster(),
        clock: Arc::clone(&shared.clock),
        shards: shards(),
        meta: meta.clone(),
        transport: Arc::clone(&shared.transport),
        waker: control.admission.waker.clone(),
        keys: Arc::clone(&own.keys),
        control: control.clone(),
        stuck_shards: Arc::clone(&own.stuck_shards),
        replace_after: own.options.replace_after,
    };
    tasks.spawn("placement-driver", driver.run(stop()));
    tasks.spawn("split-switch", switch_sealed(node.wiring().splitter(), stop()));
    tasks.spawn("feature-level", follow_level(shards(), cluster(), shared.network.clone(), stop()));
    tasks.spawn("catalog-lease", Arc::clone(&control.leases).keep_renewing(stop()));
    tasks.spawn("upgrade", finish_when_ready(WeakNode::new(inner), stop()));
    tasks.spawn("marker-release", markers::release_markers(WeakNode::new(inner), stop()));
    tasks.spawn("key-sync", Arc::clone(&own.follow_keys).run(stop()));
    tasks.spawn("permission-sync", permission_sync::keep_current(meta.clone(), shards(), stop()));
    tasks.spawn("backup-scheduler", node.wiring().backup_coordinator().run(stop()));
    let health = Arc::clone(&shared.health);
    tasks
        .spawn("registration", members::register(member.subscribe(), meta.clone(), health, stop()));

    if let Some(data_dir) = storage.options.data_dir.clone() {
        let (health, transport) = (Arc::clone(&shared.health), Arc::clone(&shared.transport));
        let replicas = Arc::clone(&storage.replicas);
        tasks.spawn(
            "disk-monitor",
            DiskMonitor { data_dir, health, replicas, transport }.run(stop()),
        );
    }
    let reporting = members::report_weight(shared.id, own.options.weight, meta.clone(), stop());
    tasks.spawn("weight", reporting);
    tasks.spawn("catch-up-watch", ReportsHandle::watch_catch_up(WeakNode::new(inner), stop()));
    run_networked(inner);
}

/// Starts the tasks that a standalone node does not need.
fn run_networked(NodeInner { shared, cluster: own, storage, .. }: &NodeInner) {
    let Some(network) = &shared.network else { return };
    let (tasks, member) = (&shared.tasks, &own.member);
    let (stop, cluster) = (|| tasks.stop.clone(), || Arc::clone(&shared.view));
    let rejoin = Rejoin {
        transport: Arc::clone(&shared.transport),
        cluster: cluster(),
        replicas: Arc::clone(&storage.replicas),
        member: member.subscribe(),
    };
    tasks.spawn("rejoin", rejoin.run(stop()));
    let (replicas, health) = (Arc::clone(&storage.replicas), Arc::clone(&shared.health));
    tasks.spawn("ban-watch", bans::stop_if_banned(network.clone(), replicas, health, stop()));
    let (peers, views) = (network.peers(), own.views.clone());
    tasks.spawn(
        "address-sync",
        members::follow_addresses(shared.id, cluster(), peers, views, stop()),
    );

    let Some(watching) = own.watching.lock().take() else { return };
    if let Some(views) = own.views.clone() {
        let monitor = shared.health.tasks.clone();
        tasks.spawn("gossip-watch", membership::report_exit(views, monitor, stop()));
    }
    tasks.spawn(
        "static-membership",
        watching.clone().keep_list(shared.id, cluster(), network.clone(), stop()),
    );
    let (member, data_dir) = (member.subscribe(), storage.options.data_dir.clone());
    tasks.spawn(
        "load-announcer",
        membership::tell(watching.membership, Arc::clone(&shared.shards), data_dir, member, stop()),
    );
}
