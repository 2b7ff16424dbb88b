//! Finds and inspects the servers that hold the keys: one server, or the masters of a Redis Cluster.

use breccia_command::exit::Failure;

use super::address::Address;
use super::connection::Connection;
use super::reply::Reply;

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

/// Rejects Breccia as a source to follow, because it reports a change only after a delay.
pub(super) async fn check_can_follow(connection: &mut Connection) -> Result<(), Failure> {
    if info(connection, "server").await?.contains("breccia_version:") {
        return Err(Failure::fix(format!(
            "--follow could miss the last changes of {}, which is a Breccia node: stop the \
             programs that write to it, and omit --follow",
            connection.address
        )));
    }
    Ok(())
}

/// Whether the server is a replica that has lost its master, and therefore serves outdated keys.
pub(super) async fn is_disconnected_replica(connection: &mut Connection) -> Result<bool, Failure> {
    let replication = info(connection, "replication").await?;
    let mut links = replication.lines().filter_map(|it| it.strip_prefix("master_link_status:"));
    Ok(links.any(|status| status != "up"))
}

/// What a server has besides the keys that the import copies.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Keyspace {
    /// Whether the database has hashes whose fields expire, as Redis 7.4 and Valkey 9 allow.
    /// `None` if the server does not say.
    pub(super) has_expiring_fields: Option<bool>,
    /// The numbers of the other databases that have keys, each with its number of keys.
    pub(super) other_databases: Vec<(u64, u64)>,
}

impl Keyspace {
    pub(super) async fn read(connection: &mut Connection) -> Result<Self, Failure> {
        Ok(Self::parse(&info(connection, "keyspace").await?, connection.address.database.into()))
    }

    fn parse(section: &str, selected: u64) -> Self {
        let mut keyspace = Self::default();
        let lines = section.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':'));
        for (database, counts) in lines {
            let Ok(database) = database.parse() else { continue };
            let counts = counts.split(',').filter_map(|count| count.split_once('='));
            for (name, count) in counts {
                match (name, count.parse(), database == selected) {
                    ("keys", Ok(keys @ 1..), false) => {
                        keyspace.other_databases.push((database, keys));
                    }
                    ("subexpiry" | "keys_with_volatile_items", Ok(count), true) => {
                        keyspace.has_expiring_fields = Some(count > 0);
                    }
                    _ => {}
                }
            }
        }
        keyspace
    }
}

/// Whether the selected database may have hash fields that expire. A server that does not count
/// them, as Breccia does not, may have some if it has the command that reads their times.
pub(super) async fn may_have_expiring_fields(connection: &mut Connection) -> Result<bool, Failure> {
    if let Some(has_any) = Keyspace::read(connection).await?.has_expiring_fields {
        return Ok(has_any);
    }
    connection.add(&[b"HPTTL", b"key", b"FIELDS", b"1", b"field"]);
    Ok(!matches!(connection.receive().await?, Reply::Error(text) if text.starts_with("ERR")))
}

/// A section of INFO, which is empty if the user may not run that command.
async fn info(connection: &mut Connection, section: &str) -> Result<String, Failure> {
    connection.add(&[b"INFO", section.as_bytes()]);
    Ok(connection.receive().await?.parse().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keyspace_is_read_relative_to_the_selected_database() {
        let section = "# Keyspace\r\ndb0:keys=3,expires=1,subexpiry=0\r\ndb2:keys=5,subexpiry=1\r\n\
                       db7:keys=0,expires=0\r\n";
        for (selected, has_expiring_fields, other) in [(0, false, (2, 5)), (2, true, (0, 3))] {
            let has_expiring_fields = Some(has_expiring_fields);
            let expected = Keyspace { has_expiring_fields, other_databases: vec![other] };
            assert_eq!(Keyspace::parse(section, selected), expected);
        }
    }
}
