import { messageOf } from "../../base/mod.ts";
import { isEncrypting, type TargetReport, type WalArchive } from "../../pg/archive/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import { archivingMembers, type BackupMember, changesForLocalKeys, type LocalKeys, readLocalKeys } from "./member.ts";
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
export class TargetCheck {
  readonly #member: BackupMember;
  /** What this member's configuration asks of the cluster. */
  readonly #wishes: Pick<TargetReport, "policy" | "encrypts">;
  #keys: LocalKeys = { kept: [], given: [] };
  #access: TargetAccess | null = null;
  #target: BackupTarget | null = null;
  #report: TargetReport | null = null;
  #looking: Promise<void> | null = null;
  #dueMs = -Infinity;

  constructor(member: BackupMember) {
    const {
      intervalMs,
      startTimeMs,
      fullIntervalMs,
      testIntervalMs,
      auditIntervalMs,
      keepForMs,
      keepFull,
      keepMonthly,
      encrypt,
      keyFile,
    } = member.node.config.backup;
    this.#member = member;
    this.#wishes = {
      policy: {
        intervalMs,
        startTimeMs,
        fullIntervalMs,
        testIntervalMs,
        auditIntervalMs,
        keepForMs,
        keepFull,
        keepMonthly,
      },
      encrypts: encrypt || keyFile !== null,
    };
  }

  /** Looks at the target if that is due, and tells the cluster of a change. */
  async run(): Promise<void> {
    const member = this.#member;
    const { id } = member.node;
    await this.#lookIfDue();
    // Before the report, so that the primary makes a key only if no member brings one.
    for (const change of changesForLocalKeys(member.state().keys, this.#keys)) await member.propose(change);
    const report = this.#report;
    if (JSON.stringify(member.state().targets[id] ?? null) === JSON.stringify(report)) return;
    await member.propose({ type: "target", member: id, report });
  }

  /** Returns the target, or throws why this member does not reach the archive's. */
  async require(archive: WalArchive): Promise<BackupTarget> {
    if (this.#report === null) await this.#lookIfDue();
    if (this.#target?.marker === archive.marker) return this.#target;
    throw new Error(
      this.#report?.kind === "unusable"
        ? this.#report.why
        : `Node ${this.#member.node.id} has another target than ${archive.target}: set the same in [backup] on all members`,
    );
  }

  close(): void {
    this.#access?.[Symbol.dispose]();
  }

  async #lookIfDue(): Promise<void> {
    const { config: { backup: { target } }, clock } = this.#member.node;
    if (target === null || clock.nowMs() < this.#dueMs) return;
    await (this.#looking ??= this.#look(target).finally(() => this.#looking = null));
  }

  async #look(target: string): Promise<void> {
    const { config, signal, clock } = this.#member.node;
    try {
      this.#keys = await readLocalKeys(config);
      this.#access ??= await accessTarget(target, config.backup, signal);
      const { marker } = this.#target = await this.#open(this.#access);
      this.#report = { kind: "usable", target, ...this.#wishes, marker };
    } catch (error) {
      signal.throwIfAborted();
      const why = messageOf(error);
      if (this.#report?.kind !== "unusable") LOG.error("The backup target can't be used", { why });
      this.#target = null;
      this.#report = { kind: "unusable", target, ...this.#wishes, why };
    }
    this.#dueMs = clock.nowMs() + CHECK_INTERVAL_MS[this.#report.kind];
  }

  async #open(access: TargetAccess): Promise<BackupTarget> {
    const member = this.#member;
    const { ha, node: { clusterName } } = member;
    const { name } = access;
    const protection = (): Protection => ({
      keys: member.state().keys,
      encrypts: this.#wishes.encrypts || isEncrypting(member.state(), archivingMembers(ha.state())),
      waivers: null,
    });
    let target = await openTarget(access, protection);
    if (target && target.cluster !== clusterName) {
      throw new Error(
        `${name} belongs to the cluster ${target.cluster}: give this one a directory or prefix of its own`,
      );
    }
    if (target === null) await ha.confirm();
    const { archive } = member.state();
    if (archive?.target === name && target?.marker !== archive.marker) throw markerIsGone(name);
    if (this.#target === null) await requireWritableTarget(access);
    if (target === null) await createTargetMarker(access, clusterName);
    target ??= await openTarget(access, protection);
    if (target?.cluster !== clusterName) throw markerIsGone(name);
    return target;
  }
}
