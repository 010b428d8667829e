/**
 * The health rule for free disk space, in the node's directory, the data directory and `pg_wal`.
 *
 * @module
 */
import { nodeArgument, quoteShellWord } from "../../../../base/mod.ts";
import type { Disk } from "../../measure/facts.ts";
import { type Facts, megabytes, type MemberFacts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";
import { FULL_DISK_BYTES, isDiskFull } from "./causes.ts";

/** The fractions of free space below which a disk is a warning, and a problem. */
const LOW_DISK_SHARE = 0.15;
const CRITICAL_DISK_SHARE = 0.05;

export const DISK_RULES: readonly Rule[] = [
  { check: "disks", member: checkDiskSpace },
];

type DiskUsage = NonNullable<Disk["usage"]>;

/** How short of space a disk is, from worst to mildest. `quota`: writes fail although there is free space. */
type Shortage = "full" | "quota" | "critical" | "low" | "below_max_wal_size";

function* checkDiskSpace(member: MemberFacts, facts: Facts): Drafts {
  // Directories with equal figures are taken to be on one disk, and get one finding.
  const reported = new Set<string>();
  for (const disk of member.disks ?? []) {
    // A disk that could not be measured has its own finding, `disk_unknown`.
    if (disk.usage === null) continue;

    const figures = `${megabytes(disk.usage.freeBytes)} of ${megabytes(disk.usage.sizeBytes)} free`;
    const shortage = classifyShortage(member, disk, disk.usage);
    if (shortage === null || reported.has(figures)) continue;
    reported.add(figures);

    const isFull = shortage === "full" || shortage === "quota";
    const { advice, command } = isFull && isStuckStandby(member, facts)
      ? recloneRemedy(member)
      : remedyFor(shortage, disk);
    yield {
      severity: isFull || shortage === "critical" ? "problem" : "warning",
      code: "disk",
      title: isFull ? `a disk on ${member.name} is full` : `a disk on ${member.name} is low on space`,
      text: `A full disk stops the node. Never delete files in pg_wal. ${disk.path} has ${figures}${advice}`,
      command,
    };
  }
}

/** Returns the worst shortage that applies, so the order of the checks matters; null if there is enough space. */
function classifyShortage(member: MemberFacts, disk: Disk, { freeBytes, sizeBytes }: DiskUsage): Shortage | null {
  if (isDiskFull(member, disk)) return freeBytes < FULL_DISK_BYTES ? "full" : "quota";
  if (freeBytes < CRITICAL_DISK_SHARE * sizeBytes) return "critical";
  if (freeBytes < LOW_DISK_SHARE * sizeBytes) return "low";

  // WAL may grow to max_wal_size in normal operation. That setting is known only while PostgreSQL responds.
  const { server } = member;
  const holdsWal = disk.path.endsWith("/pg_wal");
  if (holdsWal && server && freeBytes < server.maxWalBytes) return "below_max_wal_size";
  return null;
}

/** Whether a full disk has stopped a standby. Freeing space on the primary cannot help it, since it replays nothing. */
function isStuckStandby(member: MemberFacts, { primary }: Facts): boolean {
  const { id, state, disks = [] } = member;
  const hasCloneSource = primary !== null && primary.id !== id;
  const isMakingProgress = state === "cloning" || state === "streaming";
  if (!hasCloneSource || isMakingProgress) return false;

  // A new clone replaces only PostgreSQL's files, so it frees nothing in pgraft's own directory ("node").
  return disks.some((disk) => disk.directory !== "node" && isDiskFull(member, disk));
}

interface Remedy {
  /** Follows the disk's figures in the finding's text. */
  readonly advice: string;
  readonly command: string;
}

function recloneRemedy({ id, name }: MemberFacts): Remedy {
  return {
    advice: ". Enlarge the disk. Or, if the primary's data fits on it, delete this data directory and clone it again",
    command: `pgraft ctl node reinit ${nodeArgument(id, name)} --discard`,
  };
}

function remedyFor(shortage: Shortage, { path }: Disk): Remedy {
  const showUsage = `du -xh --max-depth=2 ${quoteShellWord(`${path}/`)}`;
  switch (shortage) {
    case "below_max_wal_size":
      return {
        advice: ", which is less than max_wal_size. Enlarge the disk, or lower max_wal_size",
        command: "pgraft ctl config set max_wal_size=SIZE",
      };
    case "quota":
      return {
        advice: ". Writes are failing despite the free space. Check the quota, free inodes and disk usage",
        command: showUsage,
      };
    default:
      return { advice: ". Enlarge the disk, or check what is using the space", command: showUsage };
  }
}
