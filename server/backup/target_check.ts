import { messageOf } from "../../base/mod.ts";
import {
  type BackupPolicy,
  isEncrypting,
  type TargetReport,
  type WalArchive,
} from "../../pg/archive/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import {
  archivingMembers,
  type BackupMember,
  changesForLocalKeys,
  type LocalKeys,
  readLocalKeys,
} from "./member.ts";
import type { Protection } from "./seal.ts";
import {
  accessTarget,
  type BackupTarget,
  createTargetMarker,
  markerIsGone,
  openTarget,
  requireWritableTarget,
  type TargetAccess,
} from "./target.ts";

const CHECK_INTERVAL_MS = { usable: 60_000, unusable: 2000 };
const LOG = logger("backup");

/** A member's view of its target. */
export interface TargetCheck extends Disposable {
  /** Looks at the target if that is due, and tells the cluster of a change. */
  run(): Promise<void>;
  /** Returns the target, or throws why this member does not reach the one with that marker. */
  require(
    archive: Pick<WalArchive, "marker" | "target">,
  ): Promise<BackupTarget>;
}

function asksForEncryption({ config: { backup } }: BackupMember): boolean {
  return backup.encrypt || backup.keyFile !== null;
}

function protectionOf(member: BackupMember): Protection {
  const state = member.state();
  return {
    keys: state.keys,
    encrypts: asksForEncryption(member) ||
      isEncrypting(state, archivingMembers(member.ha.state())),
    waivers: null,
  };
}

async function openOwnTarget(
  member: BackupMember,
  access: TargetAccess,
  wasUsable: boolean,
): Promise<BackupTarget> {
  const { config, ha, state } = member;
  const { name } = access;
  const protection = (): Protection => protectionOf(member);
  let target = await openTarget(access, protection);
  if (target && target.cluster !== config.cluster.name) {
    throw new Error(
      `${name} belongs to the cluster ${target.cluster}: give this one a directory or prefix of its own`,
    );
  }
  if (target === null) await ha.confirm();
  const { archive } = state();
  if (archive?.target === name && target?.marker !== archive.marker) {
    throw markerIsGone(name);
  }
  if (!wasUsable) await requireWritableTarget(access);
  if (target === null) await createTargetMarker(access, config.cluster.name);
  target ??= await openTarget(access, protection);
  if (target?.cluster !== config.cluster.name) throw markerIsGone(name);
  return target;
}

/** Leaves out the other settings. */
function policyOf(
  { intervalMs, startTimeMs, keepForMs, keepFull, ...more }: BackupPolicy,
): BackupPolicy {
  const { fullIntervalMs, testIntervalMs } = more;
  return {
    intervalMs,
    startTimeMs,
    fullIntervalMs,
    testIntervalMs,
    keepForMs,
    keepFull,
  };
}

/** Creates the check of a member's target. */
export function createTargetCheck(member: BackupMember): TargetCheck {
  const { config: { backup, node }, ha: { clock }, signal } = member;
  const wishes = {
    policy: policyOf(backup),
    encrypts: asksForEncryption(member),
  };
  let local: LocalKeys = { kept: [], given: [] };
  let access: TargetAccess | null = null;
  let target: BackupTarget | null = null;
  let report: TargetReport | null = null;
  let looking: Promise<void> | null = null;
  let dueMs = -Infinity;

  async function look(name: string): Promise<void> {
    try {
      local = await readLocalKeys(member.config);
      access ??= await accessTarget(name, backup, signal);
      target = await openOwnTarget(member, access, target !== null);
      report = {
        kind: "usable",
        target: name,
        ...wishes,
        marker: target.marker,
      };
    } catch (error) {
      signal.throwIfAborted();
      if (report?.kind !== "unusable") {
        LOG.error("The backup target can't be used", { why: messageOf(error) });
      }
      target = null;
      report = {
        kind: "unusable",
        target: name,
        ...wishes,
        why: messageOf(error),
      };
    }
    dueMs = clock.nowMs() + CHECK_INTERVAL_MS[report.kind];
  }

  async function lookIfDue(): Promise<void> {
    if (backup.target === null || clock.nowMs() < dueMs) return;
    await (looking ??= look(backup.target).finally(() => looking = null));
  }

  return {
    async run(): Promise<void> {
      await lookIfDue();
      // Before the report, so that the primary makes a key only if no member brings one.
      for (const change of changesForLocalKeys(member.state().keys, local)) {
        await member.propose(change);
      }
      if (
        JSON.stringify(member.state().targets[node.id] ?? null) ===
          JSON.stringify(report)
      ) return;
      await member.propose({ type: "target", member: node.id, report });
    },
    async require(archive): Promise<BackupTarget> {
      if (report === null) await lookIfDue();
      if (target?.marker === archive.marker) return target;
      throw new Error(
        report?.kind === "unusable"
          ? report.why
          : `Node ${node.id} has another target than ${archive.target}: set the same in [backup] on all members`,
      );
    },
    [Symbol.dispose]: () => access?.[Symbol.dispose](),
  };
}
