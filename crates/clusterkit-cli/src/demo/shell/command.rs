//! The commands of the interactive demo.

use std::time::Duration;

use clusterkit_api::time::parse_duration;

use crate::demo::RATE_MAX;

/// Maximum delay of `slow`. A longer delay has the effect of a network partition.
const DELAY_MAX: Duration = Duration::from_secs(5);

pub(super) const HELP: &str = "   kill 2             kills node-2 with SIGKILL, like a crash
   stop 2             stops node-2 in order, with SIGTERM
   start 2            starts node-2 again
   add                adds a node
   remove 2           drains node-2, so that it leaves the cluster
   partition 1|2,3    cuts the network between groups of nodes; clients still reach all nodes
   slow 2 50ms        delays all messages from and to node-2
   heal               ends all network partitions and delays
   load 5000/s        sets the number of writes per second; 0 stops the load
   status             shows the health of the cluster
   top                shows the dashboard, until q
   quit               stops all nodes, and deletes their data";

/// A line of the user. Nodes are given by their indexes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Command {
    Change(Change),
    Help,
    Load(u32),
    Quit,
    Status,
    Top,
}

/// A fault or a planned change, whose effect on writes is measured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    Add,
    Heal,
    Kill(usize),
    /// Nodes that are in no group form a further group.
    Partition(Vec<Vec<usize>>),
    Remove(usize),
    Slow(usize, Duration),
    Start(usize),
    Stop(usize),
}

/// A line is no command. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum InvalidCommand {
    #[error("invalid delay; use a time of at most 5s, as in slow 2 50ms")]
    Delay,
    #[error("invalid groups; name each node at most once, and don't put all in one, as in partition 1|2,3")]
    Groups,
    #[error("there is no node {text:?}; use a number from 1 to {count}")]
    Node { text: String, count: usize },
    #[error("invalid load; use 0 to {RATE_MAX} writes per second, as in load 5000/s")]
    Rate,
    #[error("unknown command or wrong arguments; help lists all commands")]
    Unknown,
}

/// Parses a line for a cluster of `count` nodes.
pub(super) fn parse(line: &str, count: usize) -> Result<Command, InvalidCommand> {
    let node = |text: &str| {
        let number = text.strip_prefix("node-").unwrap_or(text).parse::<usize>().ok();
        let index = number.filter(|number| (1..=count).contains(number)).map(|number| number - 1);
        index.ok_or_else(|| InvalidCommand::Node { text: text.to_owned(), count })
    };
    let change = match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        ["help" | "?"] => return Ok(Command::Help),
        ["load", rate] => {
            let rate = rate.strip_suffix("/s").unwrap_or(rate).parse().ok();
            return rate.filter(|rate| *rate <= RATE_MAX).map(Command::Load).ok_or(InvalidCommand::Rate);
        }
        ["quit" | "exit"] => return Ok(Command::Quit),
        ["status"] => return Ok(Command::Status),
        ["top"] => return Ok(Command::Top),
        ["add"] => Change::Add,
        ["heal"] => Change::Heal,
        ["kill", text] => Change::Kill(node(text)?),
        ["partition", words @ ..] if !words.is_empty() => {
            let text = words.join(" ");
            let groups: Vec<Vec<usize>> = text
                .split('|')
                .map(|group| group.split(',').map(str::trim).map(node).collect())
                .collect::<Result<_, _>>()?;
            let named = groups.concat();
            let has_repeats = named.iter().enumerate().any(|(at, node)| named[..at].contains(node));
            if has_repeats || groups[0].len() == count {
                return Err(InvalidCommand::Groups);
            }
            Change::Partition(groups)
        }
        ["remove", text] => Change::Remove(node(text)?),
        ["slow", text, delay] => {
            let delay = parse_duration(delay).filter(|delay| *delay <= DELAY_MAX);
            Change::Slow(node(text)?, delay.ok_or(InvalidCommand::Delay)?)
        }
        ["start", text] => Change::Start(node(text)?),
        ["stop", text] => Change::Stop(node(text)?),
        _ => return Err(InvalidCommand::Unknown),
    };
    Ok(Command::Change(change))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_example_of_the_help_is_a_command() {
        for line in HELP.lines() {
            let (example, _) = line.trim().split_once("   ").expect("an example and its meaning");
            assert!(parse(example, 3).is_ok(), "{example}");
        }
    }

    #[test]
    fn arguments_are_checked() {
        let check = |line, expect| assert_eq!(parse(line, 3), expect, "{line}");
        let unknown_node = |text: &str| Err(InvalidCommand::Node { text: text.to_owned(), count: 3 });
        check(" kill  node-3 ", Ok(Command::Change(Change::Kill(2))));
        check("partition 1 | 2, 3", Ok(Command::Change(Change::Partition(vec![vec![0], vec![1, 2]]))));
        check("load 0", Ok(Command::Load(0)));
        check("kill 0", unknown_node("0"));
        check("stop 4", unknown_node("4"));
        check("partition 1|", unknown_node(""));
        check("partition 1,2|2,3", Err(InvalidCommand::Groups));
        check("partition 1,2,3", Err(InvalidCommand::Groups));
        check("slow 2 1h", Err(InvalidCommand::Delay));
        check("load fast", Err(InvalidCommand::Rate));
        check("kill", Err(InvalidCommand::Unknown));
    }
}
