/**
 * Disables the former service of a server that is adopted in place, and hands the data directory back to it on a
 * rollback.
 *
 * @module
 */
import { join } from "node:path";
import { destroyPath, pathExists, readTextFileIfExists, removeIfExists, syncPath } from "../../../base/mod.ts";
import { isManaged } from "../../../pg/agent/mod.ts";
import {
  type DataDir,
  PARAMETERS_FILE,
  readControl,
  REPLACED_FILES,
  TLS_DIRECTORY,
  writeDurably,
} from "../../../pg/instance/mod.ts";
import { lockLocalNode, queryLocalCluster } from "../../members/local/node_access.ts";
import { stopLocalNode } from "../../members/local/stop.ts";
import { REMOVAL_FILE } from "../../members/membership.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import type { StatePart } from "../../platform/state/machine.ts";
import { ejectLocalNode } from "../eject.ts";
import { readCluster } from "../known_cluster.ts";
import type { AdoptionPlan, SourceOf } from "../messages.ts";
import { ForeignServer, isServerRunning } from "./foreign_server.ts";
import { runOnMember, startDetached, waitOnMember } from "./machine.ts";
import { type AdoptingNode, agentDirOf, ORIGINALS_DIR } from "./record.ts";

/** Writes `disabled` to start.conf, so that Debian's tools refuse to start the server, with or without systemd. */
export async function disableStartFile({ startFile }: SourceOf<"local">): Promise<void> {
  if (startFile) {
    await Deno.writeTextFile(
      startFile.path,
      "# This server is managed by pgraft. Do not run pg_dropcluster.\ndisabled\n",
    );
  }
}

/**
 * Throws if the cluster has gained a member or replaced its database. Otherwise this data directory has every commit,
 * and it is safe to hand it back to the former service.
 */
export async function requireAlone(config: NodeConfig, plan: AdoptionPlan, parts: readonly StatePart[]): Promise<void> {
  // If pgraft has never run this database, no other member can have newer data.
  if (!await isManaged(agentDirOf(config))) return;
  const refusal = new Error(
    "Cannot roll back: nodes were added or the cluster was upgraded. To stop using pgraft, run pgraft eject",
  );
  // A major upgrade changes the system identifier. An unreadable control file cannot rule that out.
  const control = await readControl(config.postgresql.dataDir);
  if (!control.ok || control.value.systemId !== plan.systemId) throw refusal;
  // If this node was removed, the other members have continued without it.
  if (await pathExists(join(config.node.dataDir, REMOVAL_FILE))) throw refusal;

  const isOther = ({ id }: { readonly id: number }): boolean => id !== config.node.id;
  const running = await queryLocalCluster(config);
  if (running !== null) {
    if (running.members.some(isOther)) throw refusal;
    return;
  }

  // The node is stopped, so read the membership from its log.
  using _lock = await lockLocalNode(config);
  const cluster = await readCluster(config, parts);
  if (cluster.kind === "unreadable") {
    throw new Error(
      `Could not determine whether other nodes have newer data: ${cluster.why}. To stop using pgraft, run pgraft eject`,
    );
  }
  if (cluster.members.some(isOther)) throw refusal;
}

/** Stops the node, and restores the original configuration files and Debian's start.conf. Idempotent. */
export async function releaseServer(
  { config, instance, workDir }: AdoptingNode,
  { startFile }: SourceOf<"local">,
  plan: AdoptionPlan,
  parts: readonly StatePart[],
): Promise<void> {
  const { data } = instance;
  const originals = join(workDir, ORIGINALS_DIR);
  // Without saved originals, the files were either never replaced or have been restored already.
  if (await pathExists(originals)) {
    await stopLocalNode(config, { postgres: true });
    // Check after the stop, when no member can join any more.
    await requireAlone(config, plan, parts);
    if (await isManaged(agentDirOf(config))) {
      // Turn the directory back into a plain server's. The only member loses no commits, so nothing needs confirming.
      await ejectLocalNode(config, parts, { confirm: () => Promise.resolve(true), note: () => Promise.resolve() });
      // Keep the certificate if the original configuration uses it, as it does after an earlier ejection.
      const originalUsesCertificate = (await readTextFileIfExists(join(originals, "postgresql.conf")))?.includes(
        TLS_DIRECTORY,
      );
      if (data.options.tls && !originalUsesCertificate) {
        await destroyPath(data.file(TLS_DIRECTORY), { kind: "scratch" });
      }
    }

    await restoreConfigFiles(data, originals);

    // From here on the former server may be running. The rename keeps a repeated step from touching it.
    await Deno.rename(originals, `${originals}.restored`);
    await syncPath(workDir);
  }
  if (startFile) await Deno.writeTextFile(startFile.path, startFile.text);
}

/** Durably replaces pgraft's configuration files in the data directory with those saved in `originals`. */
async function restoreConfigFiles(data: DataDir, originals: string): Promise<void> {
  for (const name of REPLACED_FILES) {
    const text = await readTextFileIfExists(join(originals, name));
    if (text === null) await removeIfExists(data.file(name));
    else await writeDurably(data.file(name), text);
    await removeIfExists(data.file(`${name}.before-pgraft`));
  }
  await removeIfExists(data.file(PARAMETERS_FILE));
  await syncPath(data.path);
}

/** Waits until the restored server accepts connections. Starts it if it has no systemd unit. */
export async function awaitFormerServer(
  { postgresql }: NodeConfig,
  { unit, args, logFile, connection }: SourceOf<"local">,
): Promise<void> {
  const binDir = postgresql.binDir ?? "";
  const conninfo = new ForeignServer(binDir, connection).conninfo();
  let isStarted = unit !== null;
  await waitOnMember(`PostgreSQL to start; see ${logFile}`, async () => {
    // Check on every poll: a server that is still running may be about to finish shutting down.
    if (!isStarted && !await isServerRunning(binDir, postgresql.dataDir)) {
      await startDetached([join(binDir, "postgres"), ...args], { logFile });
      isStarted = true;
    }
    await runOnMember(join(binDir, "pg_isready"), ["-d", conninfo]);
    return true;
  });
}
