import * as v from "valibot";
import { messageOf } from "../../base/mod.ts";
import {
  createJsonObject,
  isEncrypting,
  type ObjectStore,
  storeOfArchive,
  type TargetReport,
  type WalArchive,
} from "../../pg/archive/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { logger } from "../platform/observe/logger.ts";
import { createDirectoryStore } from "./directory_target.ts";
import { archivingMembers, type BackupMember, changesForLocalKeys, type LocalKeys, readLocalKeys } from "./member.ts";
import { type Protection, Sealer, withEncoding } from "./seal.ts";

const MARKER_KEY = "pgraft-target.json";
/** The folder that lists a target's archives. */
export const ARCHIVES_FOLDER = "archives";
const CHECK_INTERVAL_MS = { usable: 60_000, unusable: 2000 };
const LOG = logger("backup");

const MARKER = v.pipe(
  v.string(),
  v.parseJson(),
  v.object({ format: v.literal(1), id: v.string(), cluster: v.string() }),
);

/** The way to a target, which has not been looked at yet. */
export interface TargetAccess extends Disposable {
  readonly name: string;
  readonly settings: NodeConfig["backup"];
  /** The objects as they are stored. */
  readonly raw: ObjectStore;
}

/** A target whose marker has been read. */
export interface BackupTarget {
  /** Members that read the same ID see the same target. */
  readonly marker: string;
  readonly cluster: string;
  readonly store: ObjectStore;
  /** The objects of one archive. `onStored` gets the size of each new one. */
  archive(id: string, onStored?: (bytes: number) => void): ObjectStore;
  /** Throws unless the marker is still there. An unmounted directory takes files too. */
  confirm(): Promise<void>;
}

/** Prepares the way to a target, and loads the code for its kind. The signal ends all its calls. */
export async function accessTarget(
  name: string,
  settings: NodeConfig["backup"],
  signal: AbortSignal,
): Promise<TargetAccess> {
  if (name.startsWith("s3:")) {
    const { openS3Target } = await import("./s3_target.ts");
    const raw = await openS3Target(name, settings, signal);
    return { name, settings, raw, [Symbol.dispose]: raw[Symbol.dispose] };
  }
  const raw = name.startsWith("/")
    ? createDirectoryStore(name, signal)
    : (await import("./program_target.ts")).createProgramStore(name.slice("exec:".length), signal);
  return { name, settings, raw, [Symbol.dispose]: () => {} };
}

async function readMarker({ raw, name }: TargetAccess): Promise<v.InferOutput<typeof MARKER> | null> {
  const bytes = await raw.read(MARKER_KEY);
  if (bytes === null) return null;
  const { success, output } = v.safeParse(MARKER, new TextDecoder().decode(bytes));
  if (success) return output;
  throw new Error(`${MARKER_KEY} in ${name} is damaged, or from a newer pgraft: upgrade, or put a copy of it back`);
}

/** The error for a target that had a marker. */
function markerIsGone(name: string): Error {
  return new Error(
    `${name} no longer holds this cluster's archive. If it is mounted, somebody has removed or forged ${MARKER_KEY}: put that back, or set another target in [backup] to begin anew`,
  );
}

/**
 * Opens a target; null if it has no marker. It changes nothing. The marker has no say in how objects are checked, and
 * each object's proof covers it.
 */
export async function openTarget(access: TargetAccess, protection: () => Protection): Promise<BackupTarget | null> {
  const { name, raw, settings: { compress } } = access;
  const marker = await readMarker(access);
  if (marker === null) return null;
  const { id, cluster } = marker;
  const sealer = new Sealer(JSON.stringify([id, cluster]), protection);
  return {
    marker: id,
    cluster,
    store: withEncoding(raw, { compress, sealer }),
    archive: (archive, onStored) => storeOfArchive(withEncoding(raw, { compress, sealer }, onStored), archive),
    async confirm(): Promise<void> {
      if ((await readMarker(access))?.id !== marker.id) throw markerIsGone(name);
    },
  };
}

/** Throws unless this node may write to a target, and the target refuses to overwrite. */
export async function requireWritableTarget({ raw, name }: TargetAccess): Promise<void> {
  const key = `probes/${crypto.randomUUID()}`;
  await raw.create(key, Uint8Array.of(1));
  await raw.create(key, Uint8Array.of(2));
  const kept = await raw.read(key);
  const isListed = (await raw.list("probes")).some((one) => key === `probes/${one}`);
  await raw.remove(key);
  if (kept?.[0] === 2) {
    throw new Error(`${name} overwrites existing objects: use a target with conditional puts (If-None-Match)`);
  }
  if (kept?.[0] !== 1 || !isListed) {
    throw new Error(`${name} does not return and list what was just stored there: correct it, or use another target`);
  }
}

/** Gives a target to a cluster, unless it has a marker by now. */
export async function createTargetMarker(access: TargetAccess, cluster: string): Promise<void> {
  await createJsonObject(access.raw, MARKER_KEY, { format: 1, id: crypto.randomUUID(), cluster });
}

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
    const { intervalMs, startTimeMs, fullIntervalMs, testIntervalMs, keepForMs, keepFull, encrypt, keyFile } =
      member.node.config.backup;
    this.#member = member;
    this.#wishes = {
      policy: { intervalMs, startTimeMs, fullIntervalMs, testIntervalMs, keepForMs, keepFull },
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
