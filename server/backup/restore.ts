import { join } from "node:path";
import { formatHostPort, formatLsn, listNames, probePort } from "../../base/mod.ts";
import { type BackupKey, type RestorePlan, withKeys } from "../../pg/archive/mod.ts";
import {
  type BackupManifest,
  checkRestoreSite,
  readPlannedManifest,
  type RecoveredState,
  removeTemporaryCopy,
  restoreDatabase,
  type TemporaryServerSite,
} from "../../pg/backup/mod.ts";
import { createInstance, type Instance } from "../../pg/instance/mod.ts";
import { instanceOptions, resolveNodeBinaries } from "../ha/local_postgres.ts";
import { markRestored } from "../members/bootstrap.ts";
import { lockLocalNode } from "../members/local_commands.ts";
import { tryToRenewCertificate } from "../members/membership.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { findRestorePlan, type RestoreChoice } from "./find_plan.ts";
import { keepKeys, readLocalKeys } from "./member.ts";
import { temporarySiteOf } from "./sites.ts";
import { accessTarget } from "./target.ts";

const PROBE_TIMEOUT_MS = 2000;

/** Options of {@linkcode restoreLocalNode} and {@linkcode previewRestore}. */
export interface RestoreOptions extends RestoreChoice {
  /** Whether this node founds the cluster, whatever its ID. */
  readonly isHere: boolean;
  readonly isDryRun: boolean;
  readonly signal: AbortSignal;
  readonly onProgress: (text: string) => void;
}

interface Prepared {
  readonly keys: readonly BackupKey[];
  readonly plan: RestorePlan;
  readonly manifest: BackupManifest;
  readonly instance: Instance;
  readonly site: TemporaryServerSite;
}

/** `stack` takes the target and the node's restore lock. */
export async function prepare(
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

export function describeState({ lsn, atMs }: RecoveredState): string {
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
