import { join, resolve } from "node:path";
import { messageOf } from "../../base/mod.ts";
import { loadDurableState } from "../../pg/agent/mod.ts";
import { type DataUpgrade, findBinaries, prepareDataUpgrade } from "../../pg/instance/mod.ts";
import { instanceOptions, refuseSyncRace, resolveNodeBinaries } from "../ha/local_postgres.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { signalNode } from "../platform/os/data_directory.ts";
import { lockLocalNode, queryLocalCluster } from "./local_commands.ts";

interface MajorUpgradeOptions {
  /** The directory of the new version's programs. */
  readonly binDir: string;
  /** Ends the work early. */
  readonly signal: AbortSignal;
  /** Called with a message before each slow step. */
  readonly onProgress: (line: string) => Promise<void>;
}

/** Checks that this node is the primary, and that all standbys stream from it. */
async function checkCluster(config: NodeConfig): Promise<{ epoch: number; paused: boolean }> {
  const { id } = config.node;
  const cluster = await queryLocalCluster(config);
  if (!cluster) throw new Error(`Node ${id} does not run: start it`);
  const { primary, members, paused } = cluster;
  if (primary?.id !== id) {
    throw new Error(`Node ${id} is not the primary: run this on the node that pgraft ctl status names`);
  }
  const unfit = members.find((one) => one.kind === "data" && one.state !== (one.id === id ? "running" : "streaming"));
  if (unfit) {
    throw new Error(
      `PostgreSQL on node ${unfit.id} is ${unfit.state}: all standbys must stream from a running primary`,
    );
  }
  return { epoch: primary.epoch, paused };
}

async function pausedEpoch(config: NodeConfig): Promise<number> {
  const { epoch, paused } = await checkCluster(config);
  if (paused) return epoch;
  throw new Error("A standby would take over during the upgrade: run pgraft ctl pause first");
}

async function prepare(config: NodeConfig, { binDir, signal, onProgress }: MajorUpgradeOptions): Promise<DataUpgrade> {
  const old = await resolveNodeBinaries(config, () => Promise.resolve());
  const binaries = await findBinaries(resolve(binDir));
  refuseSyncRace(binaries.version, config.cluster.synchronousMode);
  await onProgress(`Preparing PostgreSQL ${binaries.version} beside ${old.version}`);
  const { initdbLocale, initdbOptions } = config.postgresql;
  return await prepareDataUpgrade(instanceOptions(config, { binaries: old, log: () => {} }), {
    binaries,
    initdbOptions: [...initdbOptions, `--locale=${initdbLocale ?? "C.UTF-8"}`],
    signal,
  });
}

function seconds(durationMs: number): string {
  return `${(durationMs / 1000).toFixed(1)} s`;
}

/**
 * Upgrades a copy of the running primary on this machine, and removes it. Returns the result, one sentence per line.
 */
export async function rehearseMajorUpgrade(config: NodeConfig, options: MajorUpgradeOptions): Promise<string[]> {
  await checkCluster(config);
  await using upgrade = await prepare(config, options);
  await options.onProgress("Copying the data, and upgrading the copy");
  const { copyMs, upgradeMs } = await upgrade.rehearse();
  return [
    "The rehearsal succeeded, and the cluster is unchanged",
    `pg_upgrade took ${seconds(upgradeMs)}, and a local clone ${seconds(copyMs)}`,
    `Expect no writes for at least ${seconds(upgradeMs + copyMs)}, plus your time to restart the nodes`,
  ];
}

/**
 * Stops the primary on this machine and upgrades its data. Its agent proposes the result to the cluster as soon as it
 * runs with the new programs.
 *
 * @returns The result and the next steps, one sentence for each line.
 */
export async function upgradeMajor(config: NodeConfig, options: MajorUpgradeOptions): Promise<string[]> {
  const { dataDir } = config.node;
  await pausedEpoch(config);
  await using upgrade = await prepare(config, options);
  using _lock = await lockLocalNode(config);
  const epoch = await pausedEpoch(config);
  await options.onProgress("Stopping PostgreSQL, and running pg_upgrade");
  const stoppedAtMs = Date.now();
  try {
    // The agent first: during a pause it would restart a primary that stops.
    await signalNode(dataDir, "suspend");
    await upgrade.stop();
    const { pledge } = await loadDurableState(join(dataDir, "ha"));
    if (pledge > epoch) throw new Error("The primary has changed meanwhile");
    const kept = await upgrade.replace({ epoch, stoppedAtMs });
    return [
      `The data is upgraded after ${seconds(Date.now() - stoppedAtMs)}; the old data is kept in ${kept}`,
      `Now set bin_dir = ${
        resolve(options.binDir)
      } in [postgresql] and restart pgraft, here first and then on every standby`,
      "Writes resume when enough standbys have cloned the new data",
    ];
  } catch (error) {
    throw new Error(
      `${
        messageOf(error)
      }\nThe upgrade failed, and the old data is intact: pgraft ctl resume goes on with the old version`,
      { cause: error },
    );
  }
}
