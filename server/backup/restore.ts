import { join } from "node:path";
import {
  formatHostPort,
  formatLsn,
  listNames,
  messageOf,
  probePort,
  systemClock,
  withTimeout,
} from "../../base/mod.ts";
import {
  type ArchiveContent,
  type ArchiveIdentity,
  backupChain,
  type BackupKey,
  describeRestorable,
  findBackup,
  planRestore,
  readArchiveContent,
  readJsonObject,
  type RestorePlan,
  type RestoreTarget,
  withKeys,
} from "../../pg/archive/mod.ts";
import {
  type BackupManifest,
  checkRestoreSite,
  readPlannedManifest,
  type RecoveredState,
  removeTemporaryCopy,
  requireRestoreRoom,
  restoreDatabase,
  startTemporaryServer,
  type TemporaryServer,
  type TemporaryServerSite,
} from "../../pg/backup/mod.ts";
import { createInstance, type Instance } from "../../pg/instance/mod.ts";
import { instanceOptions, resolveNodeBinaries } from "../ha/local_postgres.ts";
import { markRestored } from "../members/bootstrap.ts";
import { lockLocalNode } from "../members/local_commands.ts";
import { tryToRenewCertificate } from "../members/membership.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { temporarySiteOf } from "./jobs.ts";
import { keepKeys, readLocalKeys } from "./member.ts";
import type { Waivers } from "./seal.ts";
import { accessTarget, ARCHIVES_FOLDER, type BackupTarget, openTarget, type TargetAccess } from "./target.ts";

const PROBE_TIMEOUT_MS = 2000;
const ROOM_INTERVAL_MS = 5000;
/** A preview that was forgotten gives its room back. */
const MAX_PREVIEW_MS = 7 * 86_400_000;

/** A plan, and what an operator should know about it. */
interface FoundPlan {
  readonly plan: RestorePlan;
  readonly notes: readonly string[];
}

/** What an operator asks of a restore. */
interface RestoreChoice extends Waivers {
  readonly to: RestoreTarget;
  /** An archive's ID; null to search all of the target. */
  readonly archive: string | null;
  /** The backup to begin with; null for the newest that fits. */
  readonly from: string | null;
}

interface Candidate {
  readonly id: string;
  readonly content: ArchiveContent;
  readonly plan: RestorePlan | null;
}

async function readCandidate(target: BackupTarget, id: string, { to, from }: RestoreChoice): Promise<Candidate | null> {
  const identity = await readJsonObject<ArchiveIdentity>(target.store, `${ARCHIVES_FOLDER}/${id}`);
  const content = await readArchiveContent(target.archive(id), identity.segmentBytes);
  if (content === null) return null;
  const first = from === null ? null : findBackup(content.backups, from);
  const chain = first ? backupChain(content.backups, first) : [];
  const plan = await planRestore(from === null ? content : { ...content, backups: chain }, to);
  return { id, content, plan };
}

function offers(candidates: readonly Candidate[]): string {
  return candidates.flatMap(({ id, content }) =>
    [...describeRestorable(content), ...content.refused.slice(-1).map(({ why }) => why)].map((line) =>
      `\n  archive ${id}: ${line}`
    )
  ).join("");
}

function describeTarget(to: RestoreTarget): string {
  switch (to.kind) {
    case "latest":
      return "the latest state";
    case "time":
      return new Date(to.atMs).toISOString();
    case "lsn":
      return formatLsn(to.lsn);
    case "name":
      return `a backup or restore point named ${to.name}`;
  }
}

/**
 * Finds the way to a state in a target. A target has one archive for each founding and each major version.
 *
 * @param keys Those that prove its objects, oldest first.
 * @throws {Error} If no archive has that state, or several have. It says what would work.
 */
export async function findRestorePlan(
  access: TargetAccess,
  keys: readonly BackupKey[],
  choice: RestoreChoice,
): Promise<FoundPlan> {
  const { to, archive: only, from, unverified } = choice;
  const target = await openTarget(access, () => ({ keys, encrypts: false, waivers: choice }));
  if (target === null) {
    throw new Error(`${access.name} holds no archive of pgraft: check the target, and that it is mounted`);
  }
  const ids = (await target.store.list(ARCHIVES_FOLDER)).filter((id) => /^[\da-f-]+$/.test(id));
  if (only !== null && !ids.includes(only)) {
    throw new Error(`${access.name} has no archive ${only}, but: ${ids.join(", ")}`);
  }
  const candidates: Candidate[] = [];
  const unread = new Map<string, string>();
  for (const id of only === null ? ids : [only]) {
    try {
      const candidate = await readCandidate(target, id, choice);
      if (candidate) candidates.push(candidate);
    } catch (error) {
      if (only !== null || ids.length === 1) throw error;
      unread.set(id, messageOf(error));
    }
  }
  const unreadLines = [...unread].map(([id, why]) => `\n  archive ${id}: ${why}`).join("");
  const fitting = candidates.filter(({ plan }) => plan !== null);
  const chosen = fitting.at(-1);
  if (!chosen?.plan) {
    throw new Error(
      `${access.name} does not have ${describeTarget(to)}${from === null ? "" : ` after a backup ${from}`}. It has${
        offers(candidates) + unreadLines || " no finished backup"
      }`,
    );
  }
  // The newest may be that of an empty cluster which was started by mistake, so it is not simply taken.
  if (fitting.length > 1) {
    throw new Error(`Several archives have ${describeTarget(to)}. Choose one with --archive:${offers(fitting)}`);
  }
  const { plan, content, id } = chosen;
  // An archive that has a time was the cluster's at that time. Any other state may be in one that can't be read.
  if ([...unread.keys()].some((other) => to.kind !== "time" || other > id)) {
    throw new Error(`Not all archives can be read. Choose one with --archive:${offers(fitting)}${unreadLines}`);
  }
  const unused = to.kind === "latest" && id !== ids.at(-1) ? [`The newer archive ${ids.at(-1)} is not used`] : [];
  return {
    plan,
    notes: [
      ...notesOn(plan, content, target.cluster, await describeEnd(plan)),
      ...unused,
      ...unverified ? ["With --unverified, a forged object is not noticed"] : [],
    ],
  };
}

function describeEnd({ wal, stretch }: RestorePlan): Promise<string> {
  return wal.proveTime(stretch).then(
    () => new Date(stretch.atMs).toISOString(),
    (error) => `an unknown time: ${messageOf(error)}`,
  );
}

function* notesOn(
  { backup, chain, stretch, stop, wal }: RestorePlan,
  { backups, refused }: ArchiveContent,
  cluster: string,
  end: string,
): Generator<string> {
  yield `Backup ${backup.id} of the cluster ${cluster}, with WAL up to ${end}`;
  yield* refused.filter(({ id }) => id > backup.id).map(({ why }) => why);
  if (stop.kind === "latest" && stretch !== wal.stretches.at(-1)) {
    yield `The archive has a gap at ${formatLsn(stretch.endLsn)}. The WAL after it can't be used`;
  }
  const older = backups.findLast(({ endLsn }) => endLsn < (chain[0]?.endLsn ?? 0));
  if (older) yield `If that backup is damaged, --from ${older.id} begins with an older one`;
}

/** Options of {@linkcode restoreLocalNode} and {@linkcode previewRestore}. */
export interface RestoreOptions extends RestoreChoice {
  /** Whether this node founds the cluster, whatever its ID. */
  readonly isHere: boolean;
  readonly isDryRun: boolean;
  readonly signal: AbortSignal;
  readonly onProgress: (text: string) => void;
}

/** How to connect to a preview. */
export interface OpenPreview {
  readonly socketDir: string;
  readonly port: number;
  readonly superuser: string;
  /** Its state, in words. */
  readonly text: string;
}

interface Prepared {
  readonly keys: readonly BackupKey[];
  readonly plan: RestorePlan;
  readonly manifest: BackupManifest;
  readonly instance: Instance;
  readonly site: TemporaryServerSite;
}

/** `stack` takes the target and the node's restore lock. */
async function prepare(
  config: NodeConfig,
  { signal, onProgress, ...choice }: RestoreOptions,
  stack: DisposableStack,
): Promise<Prepared> {
  const { backup, postgresql, node } = config;
  if (!postgresql.managed) throw new Error("This node is a witness: restore on one with PostgreSQL");
  if (backup.target === null) throw new Error("No archive is named: give --target, or set target in [backup]");
  const { kept, given } = await readLocalKeys(config);
  const keys = withKeys(kept, given, true);
  const { plan, notes } = await findRestorePlan(
    stack.use(await accessTarget(backup.target, backup, signal)),
    keys,
    choice,
  );
  for (const note of notes) onProgress(note);
  const manifest = await readPlannedManifest(plan);
  const version = postgresql.binDir === null ? manifest.major : null;
  const binaries = await resolveNodeBinaries(
    { ...config, postgresql: { ...postgresql, version } },
    () => Deno.mkdir(node.dataDir, { recursive: true, mode: 0o700 }),
  );
  // After pgraft init the certificate is in the data directory, which the operator has just moved away.
  const unrenewed = await tryToRenewCertificate(config);
  if (unrenewed !== null) onProgress(unrenewed);
  const instance = await createInstance(
    instanceOptions(config, { binaries, log: (_level, message) => onProgress(message) }),
  );
  const site = { ...await temporarySiteOf(config, { instance, binaries }, "preview"), signal, onProgress };
  const lock = stack.use(await Deno.open(join(site.socketDir, "restore.lock"), { create: true, write: true }));
  if (!await lock.tryLock(true)) throw new Error("Another restore or preview runs on this node: end it first");
  await removeTemporaryCopy(site.dataDir);
  return { keys, plan, manifest, instance, site };
}

function describeState({ lsn, atMs }: RecoveredState): string {
  return `Restored to ${formatLsn(lsn)}${
    atMs === null ? "" : `, with the last commit at ${new Date(atMs).toISOString()}`
  }`;
}

async function refuseUsedNode({ node, postgresql }: NodeConfig): Promise<void> {
  const names = [...await listNames(postgresql.dataDir), ...await listNames(join(node.dataDir, "raft"))];
  if (names.length === 0) return;
  throw new Error(
    `Node ${node.id} has data, and a restore founds a new cluster. Use --preview to look at the past beside it, ` +
      `or stop all members and move ${node.dataDir} and ${postgresql.dataDir} away on each`,
  );
}

/** By default PostgreSQL outlives its node, and would go on taking writes that nobody archives. */
async function refuseRunningMembers(
  { cluster, postgresql: { advertise } }: NodeConfig,
  isFounder: boolean,
): Promise<void> {
  const others = cluster.members.flatMap(({ address }) => [address, { host: address.host, port: advertise.port }]);
  for (const address of [advertise, ...isFounder ? others : []]) {
    if ((await probePort(address, AbortSignal.timeout(PROBE_TIMEOUT_MS))).kind !== "listening") continue;
    throw new Error(
      `A node or its PostgreSQL runs at ${
        formatHostPort(address)
      }: run pgraft stop --postgres on all members first, or there would be two clusters`,
    );
  }
}

/**
 * Restores the database of a new cluster's first member. On the other members it only checks that they are empty, so
 * the same command on all of them makes one cluster.
 *
 * @returns What was done, one sentence for each line.
 */
export async function restoreLocalNode(config: NodeConfig, options: RestoreOptions): Promise<string[]> {
  const { node, cluster: { members: [first] }, postgresql } = config;
  await refuseUsedNode(config);
  const isFounder = options.isHere || first?.id === node.id;
  await refuseRunningMembers(config, isFounder);
  if (!isFounder) {
    const founder = first ? `node ${first.id}` : "the node that has members in [cluster]";
    return [
      `Node ${node.id} is ready, and restores nothing itself. Run pgraft restore on ${founder}; this node clones it when both are started. If that node is a witness or gone, add --here on one node`,
    ];
  }
  using stack = new DisposableStack();
  const prepared = await prepare(config, options, stack);
  const { plan, manifest, instance } = prepared;
  const site = { ...prepared.site, purpose: "node" } as const;
  if (manifest.superuser !== postgresql.superuser) {
    throw new Error(`The backup's superuser is ${manifest.superuser}: set superuser in [postgresql] to that`);
  }
  await checkRestoreSite(manifest, site);
  if (options.isDryRun) return ["Dry run: this can be restored here."];
  using _lock = await lockLocalNode(config);
  await refuseUsedNode(config);
  await keepKeys(node.dataDir, prepared.keys);
  await markRestored(config, manifest.config);
  const reached = await instance.data.install((dataDir) => restoreDatabase(plan, manifest, { ...site, dataDir }));
  return [
    describeState(reached),
    `Start node ${node.id}, and it founds the cluster. Start the others with empty directories, and they join`,
  ];
}

async function keepOpen(server: TemporaryServer, site: TemporaryServerSite): Promise<void> {
  const limits = { clock: systemClock(), timeoutMs: ROOM_INTERVAL_MS, signal: site.signal };
  for (let leftMs = MAX_PREVIEW_MS; leftMs > 0 && !site.signal.aborted; leftMs -= ROOM_INTERVAL_MS) {
    await requireRestoreRoom(site, 0);
    const ended = await withTimeout(server.ended, limits);
    if (ended) throw new Error(`The preview's PostgreSQL has ended: ${ended.value}`);
  }
}

/** Opens a past state read-only beside this machine's node, until the signal. Then the copy is removed. */
export async function previewRestore(
  config: NodeConfig,
  options: RestoreOptions,
  onOpen: (preview: OpenPreview) => Promise<void>,
): Promise<void> {
  using stack = new DisposableStack();
  const prepared = await prepare(config, options, stack);
  const { plan, manifest, site } = prepared;
  if (options.isDryRun) return await checkRestoreSite(manifest, site);
  try {
    const text = describeState(await restoreDatabase(plan, manifest, site));
    await Deno.writeTextFile(join(site.dataDir, "standby.signal"), "");
    await using server = await startTemporaryServer(
      site,
      { hot_standby: "on", wal_retrieve_retry_interval: "1h" },
      null,
    );
    if (await server.untilReady()) {
      await onOpen({ socketDir: site.socketDir, port: site.port, superuser: manifest.superuser, text });
    }
    await keepOpen(server, site);
  } finally {
    await removeTemporaryCopy(site.dataDir);
  }
}
