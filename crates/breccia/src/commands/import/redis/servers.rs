//! Finds the servers that hold the keys: one server, or the masters of a Redis Cluster.

use super::address::Address;
use super::connection::Connection;
use super::reply::Reply;
use crate::exit::Failure;

/// Returns the addresses of the servers, in a fixed order.
pub(super) async fn find(address: &Address) -> Result<Vec<Address>, Failure> {
    let mut connection = Connection::open(address).await?;
    connection.add(&[b"CLUSTER", b"SLOTS"]);
    let slots = connection.receive().await?;
    let master = |range: Reply| {
        let [_, _, master] = range.into_tuple();
        let [host, port] = master.into_tuple();
        // A node that does not know its own address leaves it out.
        let host = host.parse::<String>().filter(|host| !["", "?"].contains(&host.as_str()));
        Some((host.unwrap_or_else(|| address.host.clone()), port.parse::<u16>()?))
    };
    let mut masters: Vec<_> = slots.into_items().filter_map(master).collect();
    masters.sort_unstable();
    masters.dedup();
    if masters.is_empty() {
        check_is_alone(&mut connection).await?;
        return Ok(vec![address.clone()]);
    }
    Ok(masters.into_iter().map(|(host, port)| Address { host, port, ..address.clone() }).collect())
}

/// Rejects a node of a cluster whose masters are unknown, because only its keys would be copied.
async fn check_is_alone(connection: &mut Connection) -> Result<(), Failure> {
    if info(connection, "cluster").await?.contains("cluster_enabled:1") {
        return Err(Failure::fix(format!(
            "{} belongs to a Redis Cluster, but does not list its masters: check that the user may \
             run CLUSTER SLOTS, and that the cluster has assigned its slots",
            connection.address
        )));
    }
    Ok(())
}

/// Whether the database has hashes whose fields expire, as Redis 7.4 and Valkey 9 allow.
pub(super) async fn has_expiring_fields(connection: &mut Connection) -> Result<bool, Failure> {
    let start = format!("db{}:", connection.address.database);
    let keyspace = info(connection, "keyspace").await?;
    let counts = keyspace.lines().find_map(|line| line.strip_prefix(&start)).unwrap_or_default();
    let mut counts = counts.split(',').filter_map(|count| count.split_once('='));
    Ok(counts.any(|(name, count)| {
        ["subexpiry", "keys_with_volatile_items"].contains(&name) && count != "0"
    }))
}

/// A section of INFO, which is empty if the user may not run that command.
async fn info(connection: &mut Connection, section: &str) -> Result<String, Failure> {
    connection.add(&[b"INFO", section.as_bytes()]);
    Ok(connection.receive().await?.parse().unwrap_or_default())
}
