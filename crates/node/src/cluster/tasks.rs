//! What runs beside a node because it is a member of a cluster.

use std::sync::Arc;

use crate::cluster::driver::Driver;
use crate::cluster::invited::FollowKeys;
use crate::cluster::join::KeepInTouch;
use crate::cluster::members;
use crate::cluster::membership;
use crate::cluster::membership::Watching;
use crate::cluster::rights;
use crate::cluster::upgrade::follow_level;
use crate::node::Inner;

/// Starts all of it. It ends with the node's tasks.
pub(crate) fn start(node: &Inner, driver: Driver, watching: Option<Watching>) {
    let Inner { tasks, meta, member, .. } = node;
    let stop = || tasks.stop.clone();
    let (shards, cluster) = (|| Arc::clone(&node.shards), || Arc::clone(&node.cluster));
    tasks.spawn(driver.run(stop()));
    tasks.spawn(follow_level(shards(), cluster(), node.network.clone(), stop()));
    let (own, keys) = (member.borrow().clone(), Arc::clone(&node.keys));
    let keys = FollowKeys { own, keys, cluster: cluster(), network: node.network.clone() };
    tasks.spawn(keys.run(stop()));
    tasks.spawn(rights::keep_current(meta.clone(), shards(), stop()));
    let health = Arc::clone(&node.health);
    tasks.spawn(members::register(member.subscribe(), meta.clone(), health, stop()));

    let Some(network) = &node.network else { return };
    let touch = KeepInTouch {
        transport: Arc::clone(&node.transport),
        cluster: cluster(),
        holdings: Arc::clone(&node.holdings),
        member: member.subscribe(),
    };
    tasks.spawn(touch.run(stop()));
    let (peers, views) = (network.peers(), node.views.clone());
    tasks.spawn(members::follow_addresses(node.id, cluster(), peers, views, stop()));

    let Some(watching) = watching else { return };
    tasks.spawn(watching.clone().keep_list(node.id, cluster(), network.clone(), stop()));
    let (member, data_dir) = (member.subscribe(), node.config.data_dir.clone());
    tasks.spawn(membership::tell(watching.membership, shards(), data_dir, member, stop()));
}
