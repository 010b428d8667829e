/**
 * Adoption of a single server in place: finding out how it was started, and restoring that on a rollback.
 *
 * @module
 */
import { basename, dirname, join } from "node:path";
import {
  cwdOf,
  destroyPath,
  findAccount,
  listPids,
  nullIfSystemError,
  pathExists,
  readCommandLine,
  readTextFileIfExists,
  removeIfExists,
  syncPath,
} from "../../../base/mod.ts";
import { isManaged } from "../../../pg/agent/mod.ts";
import {
  PARAMETERS_FILE,
  readControl,
  REPLACED_FILES,
  settingFlags,
  TLS_DIRECTORY,
  wasManaged,
  writeDurably,
} from "../../../pg/instance/mod.ts";
import { ejectLocalNode, readCluster } from "../eject.ts";
import { lockLocalNode, queryLocalCluster, stopLocalNode } from "../../members/local/commands.ts";
import { REMOVAL_FILE } from "../../members/membership.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import type { StatePart } from "../../platform/state/machine.ts";
import {
  continueAs,
  ForeignServer,
  isServerRunning,
  runOnMember,
  startDetached,
  succeeds,
  waitOnMember,
} from "./machine.ts";
import type { AdoptionPlan, SourceOf, SourceReport, StepInput } from "../messages.ts";
import type { AdoptingNode } from "./record.ts";
import { showUnit } from "./services.ts";
import { inspectServer } from "./preflight.ts";

/** The subdirectory of the work directory that holds the server's original configuration files. */
export const ORIGINALS = "originals";

/** Recognizes a postmaster by its command line. Its children overwrite theirs with a process title. */
function isPostmaster(pid: number): boolean {
  const [program = "", first] = readCommandLine(pid);
  return /^post(?:gres|master)$/.test(basename(program)) && first !== "--single";
}

/** Returns the PID of the server in `dataDir`, or else of the only server on this machine. */
async function findPostmaster(dataDir: string | undefined): Promise<number> {
  const pidFile = dataDir === undefined ? null : await readTextFileIfExists(join(dataDir, "postmaster.pid")) ?? "";
  const candidates = pidFile === null ? listPids() : [parseInt(pidFile, 10)];
  const [pid, ...others] = candidates.filter(isPostmaster);
  if (others.length > 0) {
    throw new Error("Several servers run on this machine: name one with --postgresql-data-dir DIRECTORY");
  }
  if (pid !== undefined) return pid;
  throw new Error(`No PostgreSQL runs ${dataDir ? `in ${dataDir}` : "on this machine"}: start it, or give --from URL`);
}

/**
 * Finds the systemd unit that runs the postmaster. Its cgroup is not enough: a server that was started by hand is in
 * the cgroup of whichever service started the shell.
 */
async function findUnit(pid: number): Promise<SourceOf<"local">["unit"]> {
  const [, service] = /\/([^/\n]+\.service)$/m.exec(await Deno.readTextFile(`/proc/${pid}/cgroup`)) ?? [];
  if (service === undefined || !await pathExists("/run/systemd/system")) return null;
  const { MainPID, UnitFileState } = await showUnit(service);
  return MainPID === String(pid) ? { service, isEnabled: UnitFileState === "enabled" } : null;
}

/** Reads the server's address from postmaster.pid. Prefers the Unix socket. */
async function readAddress(dataDir: string): Promise<{ host: string; port: string }> {
  const pidFile = await Deno.readTextFile(join(dataDir, "postmaster.pid"));
  const [_pid, _dataDir, _startTime, port = "", socketDir, listenAddress = ""] = pidFile.split("\n");
  if (socketDir === ".") return { host: dataDir, port };
  return { host: socketDir || listenAddress.replace("*", "localhost"), port };
}

/** Returns the file that the server's output is redirected to, or a default if that is not a regular file. */
async function findLogFile(pid: number, dataDir: string): Promise<string> {
  const output = await Deno.readLink(`/proc/${pid}/fd/1`);
  const info = await Deno.stat(output).catch(nullIfSystemError);
  return info?.isFile ? output : join(dataDir, "server.log");
}

/** Inspects the server that runs on this machine. Changes nothing. */
export async function inspectLocalServer({ given, password }: StepInput<"survey">): Promise<SourceReport> {
  const pid = await findPostmaster(given["postgresql.data_dir"]);
  const unit = await findUnit(pid);
  const user = findAccount((await Deno.stat(`/proc/${pid}`)).uid ?? -1)?.name;
  if (user === undefined) throw new Error(`The user of PostgreSQL's process ${pid} has no name: add it to /etc/passwd`);
  continueAs(user);

  const dataDir = cwdOf(pid) ?? "";
  const binDir = dirname(await Deno.readLink(`/proc/${pid}/exe`));
  if (await wasManaged(dataDir)) {
    throw new Error(`pgraft runs the database in ${dataDir} already: see pgraft ctl status`);
  }
  const connection = { ...await readAddress(dataDir), user: given["postgresql.superuser"] ?? user };
  const server = await inspectServer(new ForeignServer(binDir, connection, password)).catch((cause) => {
    throw new Error(`${cause.message}. --postgresql-superuser names another role, and PGPASSWORD gives a password`, {
      cause,
    });
  });

  // Record how the server was started, so that a rollback can start it in the same way.
  const valueOf = (name: string): string => server.running[name]?.value ?? "";
  const startPath = join(dirname(valueOf("config_file")), "start.conf");
  const startText = await readTextFileIfExists(startPath);
  const flags = settingFlags(["config_file", "hba_file", "ident_file", "port"].map((name) => [name, valueOf(name)]));
  const source: SourceOf<"local"> = {
    kind: "local",
    unit,
    startFile: startText === null ? null : { path: startPath, text: startText },
    args: [...readCommandLine(pid).slice(1, -1), "-D", dataDir, ...flags],
    logFile: await findLogFile(pid, dataDir),
    connection,
  };

  const notes: string[] = [];
  if (unit === null && startText === null) {
    notes.push("whatever starts this server: no service was found, so disable it yourself");
  }
  for (const { name } of server.slots) notes.push(`slot ${name}: it stays and follows no failover`);

  const problems: string[] = [];
  if (!server.isPrimary) problems.push("The server is a standby: adopt its primary");
  if (startText !== null && !await succeeds(runOnMember("test", ["-w", startPath]))) {
    problems.push(`The adoption and its way back must write ${startPath}: chown ${user} ${startPath}`);
  }
  if (await pathExists(join(dataDir, "patroni.dynamic.json"))) {
    problems.push(
      `Patroni has run this server: start its service, or if it is gone for good, remove ${dataDir}/patroni.dynamic.json`,
    );
  }

  return {
    name: given["node.name"] ?? "node1",
    user,
    source,
    server,
    node: {
      settings: { "postgresql.data_dir": dataDir, "postgresql.bin_dir": binDir },
      notes,
    },
    members: [],
    tags: {},
    problems,
  };
}

/** Writes `disabled` to start.conf, so that Debian's tools refuse to start the server, with or without systemd. */
export async function disableStartFile({ startFile }: SourceOf<"local">): Promise<void> {
  if (startFile) {
    await Deno.writeTextFile(startFile.path, "# pgraft runs this server. Do not run pg_dropcluster.\ndisabled\n");
  }
}

/**
 * Throws if the cluster has gained a member or replaced its database. Otherwise this data directory has every commit,
 * and it is safe to hand it back to the former service.
 */
export async function requireAlone(config: NodeConfig, plan: AdoptionPlan, parts: readonly StatePart[]): Promise<void> {
  if (!await isManaged(join(config.node.dataDir, "ha"))) return;
  const refusal = new Error(
    "The cluster has grown or was upgraded, so there is no way back: pgraft eject leaves pgraft",
  );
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
    throw new Error(`It is unknown whether other members have newer data (${cluster.why}): pgraft eject leaves pgraft`);
  }
  if (cluster.members.some(isOther)) throw refusal;
}

/** Stops the node, and restores the original configuration files and Debian's start.conf. Idempotent. */
export async function releaseServer(
  { config, instance: { data }, workDir }: AdoptingNode,
  { startFile }: SourceOf<"local">,
  plan: AdoptionPlan,
  parts: readonly StatePart[],
): Promise<void> {
  const originals = join(workDir, ORIGINALS);
  if (await pathExists(originals)) {
    await stopLocalNode(config, { postgres: true });
    await requireAlone(config, plan, parts);
    if (await isManaged(join(config.node.dataDir, "ha"))) {
      await ejectLocalNode(config, parts, { confirm: () => Promise.resolve(true), note: () => Promise.resolve() });
      // Keep the certificate if the original configuration uses it, as it does after an earlier ejection.
      const isUsed = (await readTextFileIfExists(join(originals, "postgresql.conf")))?.includes(TLS_DIRECTORY);
      if (data.options.tls && !isUsed) await destroyPath(data.file(TLS_DIRECTORY), { kind: "scratch" });
    }

    for (const name of REPLACED_FILES) {
      const text = await readTextFileIfExists(join(originals, name));
      if (text === null) await removeIfExists(data.file(name));
      else await writeDurably(data.file(name), text);
      await removeIfExists(data.file(`${name}.before-pgraft`));
    }
    await removeIfExists(data.file(PARAMETERS_FILE));
    await syncPath(data.path);

    // From here on the former server may be running. The rename keeps a repeated step from touching it.
    await Deno.rename(originals, `${originals}.restored`);
    await syncPath(workDir);
  }
  if (startFile) await Deno.writeTextFile(startFile.path, startFile.text);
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
