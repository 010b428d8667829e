/**
 * The health rule for free disk space, in the node's directory, the data directory and `pg_wal`.
 *
 * @module
 */
import { nodeArgument, quoteShellWord } from "../../../../base/mod.ts";
import { type Facts, megabytes, type MemberFacts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";
import { FULL_DISK_BYTES, isDiskFull } from "./causes.ts";

/** The fractions of free space below which a disk is a warning, and a problem. */
const LOW_DISK_SHARE = 0.15;
const CRITICAL_DISK_SHARE = 0.05;

export const DISK_RULES: readonly Rule[] = [
  { check: "disks", member: checkDiskSpace },
];

function* checkDiskSpace(member: MemberFacts, { primary }: Facts): Drafts {
  const { id, name, disks = [], server } = member;
  // A standby that a full disk has stopped never replays the record that would free the space.
  const isStoppedStandby = primary !== null && primary.id !== id && !["cloning", "streaming"].includes(member.state);
  const isStuck = isStoppedStandby && disks.some((disk) => disk.directory !== "node" && isDiskFull(member, disk));

  // Directories with equal figures are taken to be on one disk, and get one finding.
  const reported = new Set<string>();
  for (const disk of disks) {
    const { path, usage } = disk;
    if (usage === null) continue;

    const { freeBytes, sizeBytes } = usage;
    const free = `${megabytes(freeBytes)} of ${megabytes(sizeBytes)} free`;
    if (reported.has(free)) continue;

    const isFull = isDiskFull(member, disk);
    const title = `a disk of ${name} ${isFull ? "is full" : "runs out of space"}`;
    const text = `A full disk stops the node. Never delete files in pg_wal. ${path} has ${free}`;
    if (isStuck && isFull) {
      reported.add(free);
      yield {
        severity: "problem",
        code: "disk",
        title,
        text: `${text}. Enlarge the disk. Or, if the primary's data fits on it, delete this copy and clone it anew`,
        command: `pgraft ctl nodes reinit ${nodeArgument(id, name)} --discard`,
      };
    } else if (isFull || freeBytes < LOW_DISK_SHARE * sizeBytes) {
      reported.add(free);
      const advice = isFull && freeBytes >= FULL_DISK_BYTES
        ? "It refuses writes all the same: check its quota and its inodes"
        : "Enlarge the disk";
      yield {
        severity: isFull || freeBytes < CRITICAL_DISK_SHARE * sizeBytes ? "problem" : "warning",
        code: "disk",
        title,
        text: `${text}. ${advice}, or see what fills it`,
        command: `du -xh --max-depth=2 ${quoteShellWord(`${path}/`)}`,
      };
    } else if (path.endsWith("/pg_wal") && freeBytes < (server?.maxWalBytes ?? 0)) {
      yield {
        severity: "warning",
        code: "disk",
        title,
        text: `${text}, which is less than max_wal_size. Enlarge the disk, or lower that`,
        command: "pgraft ctl config set max_wal_size=SIZE",
      };
    }
  }
}
