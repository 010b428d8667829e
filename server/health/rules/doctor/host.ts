/**
 * The doctor's rules for each node's machine: its disks, its clock and its limits.
 *
 * @module
 */
import { quoteShellWord } from "../../../../base/mod.ts";
import type { LinkFacts } from "../../measure/facts.ts";
import { commandsFor } from "../deployment_commands.ts";
import { BUSY_SHARE, type Facts, type MemberFacts, memberOf } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";
import { doubleParameter } from "../suggested_commands.ts";

const MAX_CLOCK_OFFSET_MS = 1000;
const MIN_OPEN_FILES = 4096;
/** A routed session has two sockets, and the router has two ports. */
const FILES_PER_CONNECTION = 4;

export const HOST_RULES: readonly Rule[] = [
  { check: "disks", member: checkDisksMeasured },
  { check: "clocks", member: checkClocks },
  { check: "limits", member: checkLimits },
];

function* checkDisksMeasured({ name, state, disks = [] }: MemberFacts): Drafts {
  for (const { directory, path, usage } of disks) {
    // The data directory is missing until a clone has created it.
    const mayBeMissing = directory !== "node" && (state === "cloning" || state === "starting");
    if (usage || mayBeMissing) continue;

    yield {
      severity: "warning",
      code: "disk_unknown",
      title: `disk space on ${name} could not be checked`,
      text: `${path} does not exist, or its disk is not responding`,
      command: `df -h ${quoteShellWord(path)}`,
    };
  }
}

function* checkClocks({ id, name, links = [] }: MemberFacts, facts: Facts): Drafts {
  for (const link of links) {
    const { to, clock } = link;
    if (!clock || !isClockOff(link)) continue;

    // If both nodes see the offset, only the one with the lower ID reports it.
    const isDuplicate = to < id && memberOf(facts, to)?.links?.some((back) => back.to === id && isClockOff(back));
    if (isDuplicate) continue;

    const seconds = (Math.abs(clock.aheadMs) / 1000).toFixed(1);
    // `aheadMs` describes the peer's clock, whereas the title describes this member's.
    const direction = clock.aheadMs > 0 ? "behind" : "ahead of";
    yield {
      severity: "warning",
      code: "clock",
      title: `the clock of ${name} is ${seconds} s ${direction} that of ${facts.nameOf(to)}`,
      text: "now() will jump after a failover. Enable time synchronization on both hosts",
      command: "timedatectl set-ntp true",
    };
  }
}

function* checkLimits(member: MemberFacts): Drafts {
  yield* checkOpenFiles(member);
  yield* checkSlotCount(member);
}

function* checkOpenFiles({ name, runs, maxOpenFiles, server }: MemberFacts): Drafts {
  const needed = server ? Math.max(MIN_OPEN_FILES, FILES_PER_CONNECTION * server.maxConnections) : MIN_OPEN_FILES;
  if (maxOpenFiles && maxOpenFiles < needed) {
    const limit = runs === "systemd" || !runs ? "LimitNOFILE" : "the nofile limit";
    yield {
      severity: "warning",
      code: "open_files",
      title: `${name} may run out of file descriptors`,
      text: `The limit is ${maxOpenFiles} open files. Set ${limit} to at least ${needed}`,
      command: commandsFor({ name, runs }).raiseFileLimit,
    };
  }
}

function* checkSlotCount({ name, server }: MemberFacts): Drafts {
  if (!server || server.slots.length < BUSY_SHARE * server.maxSlots) return;

  yield {
    severity: "warning",
    code: "slot_count",
    title: `${name} is running out of replication slots`,
    text: `${server.slots.length} of ${server.maxSlots} replication slots are in use`,
    command: doubleParameter("max_replication_slots", server.maxSlots),
  };
}

/** Whether two clocks differ by more than the network's delay explains. */
function isClockOff({ clock }: LinkFacts): boolean {
  return clock !== undefined && Math.abs(clock.aheadMs) - clock.roundTripMs / 2 > MAX_CLOCK_OFFSET_MS;
}
