//! A network made of network namespaces, whose links can be cut in one direction.
//!
//! Each node has a namespace, an address on its loopback interface, and a pair of virtual
//! interfaces to each other node and to the clients. A direction is cut by a neighbor entry with a
//! wrong hardware address: packets leave but are never received, as behind a dead switch.
//! Connections stay open and time out instead of being refused. This needs no packet filter, and no
//! privilege other than user namespaces.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::PEER_PORT;
use super::disk::run;
use crate::process::Namespace;

/// The address at which nodes with networks of their own reach the clients.
pub const CLIENTS: Ipv4Addr = Ipv4Addr::new(10, 77, 1, 254);
/// A hardware address that no interface has.
const NOBODY: &str = "02:00:00:00:00:99";

/// The namespaces of all nodes.
pub(super) struct Network {
    nodes: Vec<Namespace>,
}

impl Network {
    /// Makes the namespaces and connects them. The process must be in a network namespace of
    /// its own.
    pub(super) fn set_up(nodes: usize) -> Result<Self> {
        let namespaces = (0..nodes).map(|_| Namespace::new(&["--net"], "true", &["--net"]));
        let network = Self { nodes: namespaces.collect::<io::Result<_>>()? };
        here(&["link", "set", "lo", "up"])?;
        here(&["address", "add", &format!("{CLIENTS}/32"), "dev", "lo"])?;
        for number in 0..nodes {
            network.connect_clients(number)?;
            for other in 0..number {
                network.connect(number, other)?;
            }
        }
        Ok(network)
    }

    /// A node's address.
    pub(super) fn address(number: usize) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 77, 1, u8::try_from(number).unwrap_or(200) + 1))
    }

    /// A command that runs where a node is.
    pub(super) fn command_in(&self, number: usize, program: &Path) -> Result<Command> {
        Ok(self.node(number)?.command(program))
    }

    /// Drops what one node sends to another.
    pub(super) fn cut(&self, from: usize, to: usize) -> Result<()> {
        let (address, link) = (Self::address(to).to_string(), link_to(to));
        let entry = ["lladdr", NOBODY, "dev", &link, "nud", "permanent"];
        self.inside(from, &[&["neighbour", "replace", &address], &entry[..]].concat())
    }

    /// Adds or deletes the routing rule that keeps one node from the peer port of another.
    pub(super) fn change_port_rule(&self, action: &str, from: usize, to: usize) -> Result<()> {
        let (address, port) = (Self::address(to).to_string(), PEER_PORT.to_string());
        self.inside(from, &["rule", action, "to", &address, "dport", &port, "unreachable"])
    }

    /// Takes all cuts back.
    pub(super) fn mend(&self) -> Result<()> {
        for from in 0..self.nodes.len() {
            for to in (0..self.nodes.len()).filter(|to| *to != from) {
                self.inside(
                    from,
                    &["neighbour", "flush", "dev", &link_to(to), "nud", "permanent"],
                )?;
            }
        }
        Ok(())
    }

    fn connect_clients(&self, number: usize) -> Result<()> {
        let (id, link) = (self.node(number)?.id(), format!("node{number}"));
        let address = Self::address(number).to_string();
        self.inside(number, &["link", "set", "lo", "up"])?;
        self.inside(number, &["address", "add", &format!("{address}/32"), "dev", "lo"])?;
        here(&["link", "add", &link, "type", "veth", "peer", "name", "clients", "netns", &id])?;
        here(&["link", "set", &link, "up"])?;
        here(&["route", "add", &address, "dev", &link, "src", &CLIENTS.to_string()])?;
        self.inside(number, &["link", "set", "clients", "up"])?;
        let clients = CLIENTS.to_string();
        self.inside(number, &["route", "add", &clients, "dev", "clients", "src", &address])
    }

    fn connect(&self, one: usize, other: usize) -> Result<()> {
        let (link, back) = (link_to(other), link_to(one));
        let id = self.node(other)?.id();
        let pair = ["type", "veth", "peer", "name", &back, "netns", &id];
        self.inside(one, &[&["link", "add", &link], &pair[..]].concat())?;
        for (from, to) in [(one, other), (other, one)] {
            let (link, source) = (link_to(to), Self::address(from).to_string());
            self.inside(from, &["link", "set", &link, "up"])?;
            let target = Self::address(to).to_string();
            self.inside(from, &["route", "add", &target, "dev", &link, "src", &source])?;
        }
        Ok(())
    }

    fn inside(&self, number: usize, arguments: &[&str]) -> Result<()> {
        run(self.node(number)?.command("ip").args(arguments))
    }

    fn node(&self, number: usize) -> Result<&Namespace> {
        self.nodes.get(number).with_context(|| format!("there is no node {number}"))
    }
}

fn link_to(number: usize) -> String {
    format!("to{number}")
}

fn here(arguments: &[&str]) -> Result<()> {
    run(Command::new("ip").args(arguments))
}
