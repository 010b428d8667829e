import { join } from "node:path";
import {
  formatHostPort,
  formatLsn,
  listNames,
  probePort,
  systemClock,
  withTimeout,
} from "../../base/mod.ts";
import {
  type BackupKey,
  type RestorePlan,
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
import { findRestorePlan, type RestoreChoice } from "./find_plan.ts";
import { temporarySiteOf } from "./jobs.ts";
import { keepKeys, readLocalKeys } from "./member.ts";
import { accessTarget } from "./target.ts";

const PROBE_TIMEOUT_MS = 2000;
const ROOM_INTERVAL_MS = 5000;
/** A preview that was forgotten gives its room back. */
const MAX_PREVIEW_MS = 7 * 86_400_000;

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

interface Prepared extends Disposable {
  readonly keys: readonly BackupKey[];
  readonly plan: RestorePlan;
  readonly manifest: BackupManifest;
  readonly instance: Instance;
  readonly site: TemporaryServerSite;
}

async function prepare(
  config: NodeConfig,
  { signal, onProgress, ...choice }: RestoreOptions,
): Promise<Prepared> {
  const { backup, postgresql, node } = config;
  if (!postgresql.managed) {
    throw new Error("This node is a witness: restore on one with PostgreSQL");
  }
  if (backup.target === null) {
    throw new Error(
      "No archive is named: give --target, or set target in [backup]",
    );
  }
  const { kept, given } = await readLocalKeys(config);
  const keys = withKeys(kept, given, true);
  using stack = new DisposableStack();
  const { plan, notes } = await findRestorePlan(
    stack.use(await accessTarget(backup.target, backup, signal)),
    keys,
    choice,
  );
  for (const note of notes) onProgress(note);
  const manifest = await readPlannedManifest(plan);
  const version = postgresql.binDir === null ? manifest.major : null;
  const binaries = await resolveNodeBinaries({
    ...config,
    postgresql: { ...postgresql, version },
  }, () => Deno.mkdir(node.dataDir, { recursive: true, mode: 0o700 }));
  // After pgraft init the certificate is in the data directory, which the operator has just moved away.
  const unrenewed = await tryToRenewCertificate(config);
  if (unrenewed !== null) onProgress(unrenewed);
  const instance = createInstance(
    instanceOptions(config, {
      binaries,
      log: (_level, message) => onProgress(message),
    }),
  );
  const site = {
    ...await temporarySiteOf({ config, instance, binaries }, "preview"),
    signal,
    onProgress,
  };
  const lock = stack.use(
    await Deno.open(join(site.socketDir, "restore.lock"), {
      create: true,
      write: true,
    }),
  );
  if (!await lock.tryLock(true)) {
    throw new Error(
      "Another restore or preview runs on this node: end it first",
    );
  }
  await removeTemporaryCopy(site.dataDir);
  const held = stack.move();
  return {
    keys,
    plan,
    manifest,
    instance,
    site,
    [Symbol.dispose]: () => held.dispose(),
  };
}

function describeState({ lsn, atMs }: RecoveredState): string {
  return `Restored to ${formatLsn(lsn)}${
    atMs === null
      ? ""
      : `, with the last commit at ${new Date(atMs).toISOString()}`
  }`;
}

async function refuseUsedNode({ node, postgresql }: NodeConfig): Promise<void> {
  const names = [
    ...await listNames(postgresql.dataDir),
    ...await listNames(join(node.dataDir, "raft")),
  ];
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
  const others = cluster.members.flatMap((
    { address },
  ) => [address, { host: address.host, port: advertise.port }]);
  for (const address of [advertise, ...isFounder ? others : []]) {
    if (
      (await probePort(address, AbortSignal.timeout(PROBE_TIMEOUT_MS))).kind !==
        "listening"
    ) continue;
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
export async function restoreLocalNode(
  config: NodeConfig,
  options: RestoreOptions,
): Promise<string[]> {
  const { node, cluster: { members: [first] }, postgresql } = config;
  await refuseUsedNode(config);
  const isFounder = options.isHere || first?.id === node.id;
  await refuseRunningMembers(config, isFounder);
  if (!isFounder) {
    const founder = first
      ? `node ${first.id}`
      : "the node that has members in [cluster]";
    return [
      `Node ${node.id} is ready, and restores nothing itself. Run pgraft restore on ${founder}; this node clones it when both are started. If that node is a witness or gone, add --here on one node`,
    ];
  }
  using prepared = await prepare(config, options);
  const { plan, manifest, instance } = prepared;
  const site = { ...prepared.site, purpose: "node" } as const;
  if (manifest.superuser !== postgresql.superuser) {
    throw new Error(
      `The backup's superuser is ${manifest.superuser}: set superuser in [postgresql] to that`,
    );
  }
  await checkRestoreSite(manifest, site);
  if (options.isDryRun) return ["Dry run: this can be restored here."];
  using _lock = await lockLocalNode(config);
  await refuseUsedNode(config);
  await keepKeys(node.dataDir, prepared.keys);
  await markRestored(config, manifest.config);
  const reached = await instance.install((dataDir) =>
    restoreDatabase(plan, manifest, { ...site, dataDir })
  );
  return [
    describeState(reached),
    `Start node ${node.id}, and it founds the cluster. Start the others with empty directories, and they join`,
  ];
}

async function keepOpen(
  server: TemporaryServer,
  site: TemporaryServerSite,
): Promise<void> {
  const limits = {
    clock: systemClock(),
    timeoutMs: ROOM_INTERVAL_MS,
    signal: site.signal,
  };
  for (
    let leftMs = MAX_PREVIEW_MS;
    leftMs > 0 && !site.signal.aborted;
    leftMs -= ROOM_INTERVAL_MS
  ) {
    await requireRestoreRoom(site, 0);
    const ended = await withTimeout(server.ended, limits);
    if (ended) {
      throw new Error(`The preview's PostgreSQL has ended: ${ended.value}`);
    }
  }
}

/** Opens a past state read-only beside this machine's node, until the signal. Then the copy is removed. */
export async function previewRestore(
  config: NodeConfig,
  options: RestoreOptions,
  onOpen: (preview: OpenPreview) => Promise<void>,
): Promise<void> {
  using prepared = await prepare(config, options);
  const { plan, manifest, site } = prepared;
  if (options.isDryRun) return await checkRestoreSite(manifest, site);
  try {
    const text = describeState(await restoreDatabase(plan, manifest, site));
    await Deno.writeTextFile(join(site.dataDir, "standby.signal"), "");
    await using server = await startTemporaryServer(site, {
      hot_standby: "on",
      wal_retrieve_retry_interval: "1h",
    }, null);
    if (await server.untilReady()) {
      await onOpen({
        socketDir: site.socketDir,
        port: site.port,
        superuser: manifest.superuser,
        text,
      });
    }
    await keepOpen(server, site);
  } finally {
    await removeTemporaryCopy(site.dataDir);
  }
}
