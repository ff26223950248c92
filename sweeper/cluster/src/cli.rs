//! An operator's commands, for an application's own [clap] command line.
//!
//! Flatten [`Operation`] into your subcommands, and pass it to [`Operation::run`].

use crate::address::{Address, parse_name};
use crate::client::Client;
use crate::metadata::Limits;
use crate::rules::status::{ClusterStatus, Health};
use anyhow::{Result, bail};
use std::io::Write;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A command that operates a cluster.
#[derive(Clone, Debug, clap::Subcommand)]
#[non_exhaustive]
pub enum Operation {
    /// Print the members, placement groups and problems as JSON. Fails during an outage.
    ///
    /// With --wait, it succeeds once every copy is whole and nothing has yet to move.
    Status(Wait),
    /// Let a new member join, or change a member's address.
    AddMember {
        /// Its name and where it listens.
        #[arg(value_name = "NAME=HOST:PORT")]
        member: Address,
    },
    /// Move a member's copies to the others, and then remove it.
    RemoveMember {
        /// Its name.
        #[arg(value_parser = parse_name)]
        member: String,
    },
    /// Change the number of copies of a placement group.
    SetCopies {
        /// The placement group.
        placement: String,
        /// The number of members that should have a copy.
        copies: usize,
    },
    /// Change a topic on every member.
    #[command(subcommand)]
    Topic(TopicOperation),
    /// Succeed if a member can be stopped or replaced now, without a loss or an outage.
    CanStop {
        /// Its name.
        #[arg(value_parser = parse_name)]
        member: String,
        /// How long to wait for that.
        #[command(flatten)]
        wait: Wait,
    },
    /// Say what is lost, after a majority of the disks or all in-sync copies were lost or restored.
    AcceptLoss {
        /// Continue without it. What only stopped members have is lost, even if they return.
        #[arg(long)]
        yes: bool,
    },
}

/// A change to one topic.
#[derive(Clone, Debug, clap::Subcommand)]
#[non_exhaustive]
pub enum TopicOperation {
    /// Replace its age, size and backlog limits. A limit that is not given no longer applies.
    SetLimits {
        /// The topic.
        topic: String,
        /// Its limits.
        #[command(flatten)]
        limits: Limits,
    },
    /// Replace a queue's consumer groups.
    SetGroups {
        /// The queue.
        topic: String,
        /// All its groups from now on.
        #[arg(required = true)]
        groups: Vec<String>,
        /// Remove its other groups, and delete the records that only they have not read.
        #[arg(long)]
        yes: bool,
    },
    /// Raise its number of partitions.
    SetPartitions {
        /// The topic.
        topic: String,
        /// The new number.
        partitions: u32,
    },
}

impl TopicOperation {
    async fn run(self, client: &mut Client) -> Result<()> {
        match self {
            TopicOperation::SetLimits { topic, limits } => client.set_limits(&topic, limits).await?,
            TopicOperation::SetPartitions { topic, partitions } => client.set_partitions(&topic, partitions).await?,
            TopicOperation::SetGroups { topic, groups, yes } => {
                let mut removed =
                    client.status().await?.topics.remove(&topic).map(|old| old.groups).unwrap_or_default();
                removed.retain(|group| !groups.contains(group));
                if !removed.is_empty() && !yes {
                    bail!(
                        "nothing was changed: this would delete the records that only the groups {removed:?} have not read. List them too, or add --yes"
                    );
                }
                client.set_groups(&topic, &Vec::from_iter(groups.iter().map(String::as_str))).await?;
            }
        }
        Ok(())
    }
}

/// The flag `--wait`.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct Wait {
    /// Keep checking for up to this many seconds.
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "3600")]
    wait: Option<u64>,
}

impl Wait {
    /// Whether the flag is given.
    #[must_use]
    pub fn is_set(self) -> bool {
        self.wait.is_some()
    }

    /// The first status that passes the `check`, or the last one.
    async fn until(self, client: &mut Client, check: impl Fn(&ClusterStatus) -> bool) -> Result<ClusterStatus> {
        let started = Instant::now();
        loop {
            let status = client.status().await;
            if status.as_ref().is_ok_and(&check) || started.elapsed().as_secs() >= self.wait.unwrap_or(0) {
                return Ok(status?);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The status that `status` prints.
    ///
    /// # Errors
    ///
    /// No member responds.
    pub async fn status(self, client: &mut Client) -> Result<ClusterStatus> {
        self.until(client, |status| self.check(status).is_ok()).await
    }

    /// Whether `status` succeeds.
    ///
    /// # Errors
    ///
    /// The cluster has an outage, or is not yet as the flag waits for it to be.
    pub fn check(self, status: &ClusterStatus) -> Result<()> {
        let problems = status.problems.join(" ");
        if status.health == Health::Outage {
            bail!("the cluster has an outage. {problems}");
        }
        if self.is_set() && status.health != Health::Whole {
            bail!("the cluster is not whole yet. {problems}");
        }
        if self.is_set() && !status.is_balanced {
            bail!("copies, leaders or members are still moving");
        }
        Ok(())
    }
}

impl Operation {
    /// Runs the command, and prints its result.
    ///
    /// # Errors
    ///
    /// The command has failed, so the program should exit with a status other than 0.
    pub async fn run(self, client: &mut Client) -> Result<()> {
        let mut output = std::io::stdout();
        match self {
            Operation::Status(wait) => {
                let status = wait.status(client).await?;
                writeln!(output, "{}", serde_json::to_string_pretty(&status)?)?;
                wait.check(&status)?;
            }
            Operation::AddMember { member } => {
                let known = client.status().await?.members.remove(member.name());
                client.add_member(&member).await?;
                if let Some(known) = known.filter(|known| known.address != member.endpoint()) {
                    let name = member.name();
                    writeln!(
                        output,
                        "Member {name} is expected at {} now, instead of {}.",
                        member.endpoint(),
                        known.address
                    )?;
                    return Ok(());
                }
                writeln!(output, "Member {} may join. `status --wait` returns once it has its copies.", member.name())?;
            }
            Operation::RemoveMember { member } => {
                client.remove_member(&member).await?;
                writeln!(
                    output,
                    "Member {member} is being removed. If it runs, leave it running until `status --wait` returns."
                )?;
            }
            Operation::SetCopies { placement, copies } => client.set_copies(&placement, copies).await?,
            Operation::Topic(operation) => operation.run(client).await?,
            Operation::CanStop { member, wait } => {
                let is_final = |status: &ClusterStatus| {
                    status.check_dispensable(&member).is_ok() || !status.members.contains_key(&member)
                };
                wait.until(client, is_final).await?.check_dispensable(&member)?;
                writeln!(output, "Member {member} can be stopped or replaced.")?;
            }
            Operation::AcceptLoss { yes: true } => write!(output, "{}", client.accept_loss().await?)?,
            Operation::AcceptLoss { yes: false } => {
                let loss = client.preview_loss().await?;
                write!(output, "{loss}")?;
                if !loss.is_empty() {
                    bail!("nothing was changed: start every member that still has its disk, and then add --yes");
                }
            }
        }
        Ok(())
    }
}
