/**
 * The doctor's rules for the machines: their number, network, software versions, clocks and limits.
 *
 * @module
 */
import { nodeArgument, quoteShellWord, splitHostPort } from "../../../../base/mod.ts";
import { endOfLifeWarning, syncRaceFixedIn } from "../../../../pg/instance/mod.ts";
import type { LinkFacts } from "../../measure/facts.ts";
import { commandsFor, doubleParameter, EXPLAIN } from "../commands.ts";
import { areAllNodesHealthy, BUSY_SHARE, type Facts, isUpgradePause, type MemberFacts, memberOf } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";

const MIN_VOTERS = 3;
const MAX_CLOCK_OFFSET_MS = 1000;
const MIN_OPEN_FILES = 4096;
/** A routed session has two sockets, and the router has two ports. */
const FILES_PER_CONNECTION = 4;

export const HOST_RULES: readonly Rule[] = [
  { check: "members", cluster: checkRedundancy },
  { check: "reachability", member: checkReachability },
  { check: "versions", member: checkVersions, cluster: checkEndOfLife },
  { check: "disks", member: checkDisksMeasured },
  { check: "clocks", member: checkClocks },
  { check: "limits", member: checkLimits },
];

function* checkRedundancy({ members, service, sync, paused, candidates }: Facts): Drafts {
  if (service?.writable === false || sync?.degraded) return;
  // The other causes have findings of their own.
  const isLayoutAtFault = service?.code !== "protection_unknown" && !paused && candidates !== 0;
  if (members.filter(({ raft }) => raft !== "learner").length < MIN_VOTERS) {
    yield {
      severity: "warning",
      code: "few_voters",
      title: "writes may stop if a node is lost",
      text: "There are fewer than three voters. Add a node or a witness",
      command: commandsFor(...members).addNode,
    };
  } else if (service?.spare_nodes === 0 && isLayoutAtFault && areAllNodesHealthy(members)) {
    yield {
      severity: "warning",
      code: "no_spare",
      title: "writes may stop if a node is lost",
      text: service.text,
      command: EXPLAIN,
    };
  }
}

function* checkReachability({ name, links = [] }: MemberFacts, facts: Facts): Drafts {
  const allLinks = facts.members.flatMap((member) => member.links ?? []);
  for (const { to, port, address, error } of links) {
    const other = memberOf(facts, to);
    // A member or a PostgreSQL that is down has its own finding.
    const respondsItself = port === "Raft" ? other?.links : other?.server;
    const isReachedByOthers = allLinks.some((link) => link.to === to && link.port === port && link.error === null);
    if (error === null || !(respondsItself || isReachedByOthers)) continue;

    const { host = "HOST", port: number = "PORT" } = splitHostPort(address) ?? {};
    yield {
      severity: "problem",
      code: "unreachable",
      title: `${name} can't reach ${port} on ${other?.name}`,
      text:
        `At ${address}: ${error}. Correct the firewall, or listen and advertise in [${port.toLowerCase()}] there, until this succeeds`,
      command: `nc -zv ${quoteShellWord(host)} ${number}`,
    };
  }
}

function* checkVersions({ id, name, runs, version, postgresql_version: server }: MemberFacts, facts: Facts): Drafts {
  const newestAgent = newestOf(facts, "version");
  if (version && version !== newestAgent) {
    yield {
      severity: "warning",
      code: "old_pgraft",
      title: `pgraft on ${name} is behind`,
      text: `It runs pgraft ${version}, and another member ${newestAgent}. Install that, then:`,
      command: commandsFor({ name, runs }).restart,
    };
  }
  if (!server || isUpgradePause(facts) || id === facts.upgrade?.kept?.id) return;

  const newest = newestOf(facts, "postgresql_version");
  const fixedIn = syncRaceFixedIn(server);
  if (fixedIn !== null) {
    yield {
      severity: "problem",
      code: "unsafe_postgresql",
      title: `PostgreSQL on ${name} has a known defect`,
      text: `PostgreSQL ${server} can lose acknowledged commits at its start. Install ${fixedIn} or later, then:`,
      command: `pgraft ctl restart ${nodeArgument(id, name)}`,
    };
  } else if (server !== newest) {
    yield {
      severity: "warning",
      code: "old_postgresql",
      title: `PostgreSQL on ${name} is behind`,
      text: `It runs PostgreSQL ${server}, and another member ${newest}. Install that, then:`,
      command: `pgraft ctl restart ${nodeArgument(id, name)}`,
    };
  }
}

function* checkEndOfLife(facts: Facts): Drafts {
  const newest = newestOf(facts, "postgresql_version");
  const text = newest && endOfLifeWarning(parseInt(newest, 10));
  if (text) {
    yield {
      severity: "warning",
      code: "end_of_life",
      title: "PostgreSQL needs an upgrade",
      text,
      command: "pgraft ctl upgrade --help",
    };
  }
}

function* checkDisksMeasured({ name, state, disks = [] }: MemberFacts): Drafts {
  for (const { directory, path, usage } of disks) {
    // The data directory is missing until a clone has created it.
    const mayBeMissing = directory !== "node" && (state === "cloning" || state === "starting");
    if (usage || mayBeMissing) continue;

    yield {
      severity: "warning",
      code: "disk_unknown",
      title: `a disk of ${name} can't be measured`,
      text: `${path} is missing, or its disk does not answer`,
      command: `df -h ${quoteShellWord(path)}`,
    };
  }
}

function* checkClocks({ id, name, links = [] }: MemberFacts, facts: Facts): Drafts {
  for (const link of links) {
    const { to, clock } = link;
    // If both nodes see the offset, only the one with the lower ID reports it.
    const isDuplicate = to < id && memberOf(facts, to)?.links?.some((back) => back.to === id && isClockOff(back));
    if (!clock || !isClockOff(link) || isDuplicate) continue;

    const offset = `${(Math.abs(clock.aheadMs) / 1000).toFixed(1)} s ${clock.aheadMs > 0 ? "behind" : "ahead of"}`;
    yield {
      severity: "warning",
      code: "clock",
      title: `the clock of ${name} is ${offset} that of ${facts.nameOf(to)}`,
      text: "So now() jumps at a failover. On both machines",
      command: "timedatectl set-ntp true",
    };
  }
}

function* checkLimits({ name, runs, maxOpenFiles, server }: MemberFacts): Drafts {
  const needed = Math.max(MIN_OPEN_FILES, FILES_PER_CONNECTION * (server?.maxConnections ?? 0));
  if (maxOpenFiles && maxOpenFiles < needed) {
    const limit = runs === "systemd" || !runs ? "LimitNOFILE" : "its limit nofile";
    yield {
      severity: "warning",
      code: "open_files",
      title: `${name} may run out of files`,
      text: `It may open only ${maxOpenFiles} files. Set ${limit} to ${needed} or more`,
      command: commandsFor({ name, runs }).raiseFileLimit,
    };
  }
  if (!server || server.slots.length < BUSY_SHARE * server.maxSlots) return;

  yield {
    severity: "warning",
    code: "slot_count",
    title: `replication slots run out on ${name}`,
    text: `${server.slots.length} of ${server.maxSlots} replication slots are in use`,
    command: doubleParameter("max_replication_slots", server.maxSlots),
  };
}

/** Whether two clocks differ by more than the network's delay explains. */
function isClockOff({ clock }: LinkFacts): boolean {
  return clock !== undefined && Math.abs(clock.aheadMs) - clock.roundTripMs / 2 > MAX_CLOCK_OFFSET_MS;
}

function newestOf({ members }: Facts, field: "version" | "postgresql_version"): string | undefined {
  const versions = members.flatMap((member) => member[field] ?? []);
  return versions.sort((a, b) => b.localeCompare(a, "en", { numeric: true }))[0];
}
