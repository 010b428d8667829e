/** The steps on a single server that is adopted where it runs. */
import { basename, dirname, join } from "node:path";
import {
  cwdOf,
  destroyPath,
  findAccount,
  listPids,
  pathExists,
  readCommandLine,
  readTextFileIfExists,
  removeIfThere,
  syncPath,
} from "../../base/mod.ts";
import { isManaged } from "../../pg/agent/mod.ts";
import {
  PARAMETERS_FILE,
  readControl,
  REPLACED_FILES,
  settingFlags,
  TLS_DIRECTORY,
  wasManaged,
  writeDurably,
} from "../../pg/instance/mod.ts";
import { ejectLocalNode, readCluster } from "./eject.ts";
import { lockLocalNode, queryLocalCluster, stopLocalNode } from "../members/local_commands.ts";
import { REMOVAL_FILE } from "../members/membership.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { StatePart } from "../platform/state/machine.ts";
import { continueAs, ForeignServer, isServerRunning, runOnMember, startDetached, waitOnMember } from "./machine.ts";
import type { AdoptionPlan, MemberSurvey, SourceOf, StepInput } from "./messages.ts";
import type { AdoptingNode } from "./record.ts";
import { showUnit } from "./services.ts";
import { surveyServer } from "./preflight.ts";

/** The directory, in the attempt's own, with the files that the data directory had. */
export const ORIGINALS = "originals";

/** The other processes of a server have changed their titles. */
function isPostmaster(pid: number): boolean {
  const [program = "", first] = readCommandLine(pid);
  return /^post(?:gres|master)$/.test(basename(program)) && first !== "--single";
}

async function findPostmaster(dataDir: string | undefined): Promise<number> {
  const pidFile = dataDir === undefined ? null : await readTextFileIfExists(join(dataDir, "postmaster.pid")) ?? "";
  const [pid, ...more] = (pidFile === null ? listPids() : [parseInt(pidFile, 10)]).filter(isPostmaster);
  if (more.length > 0) {
    throw new Error("Several servers run on this machine: name one with --postgresql-data-dir DIRECTORY");
  }
  if (pid !== undefined) return pid;
  throw new Error(`No PostgreSQL runs ${dataDir ? `in ${dataDir}` : "on this machine"}: start it, or give --from URL`);
}

/** A server that was started by hand is in the group of whichever service started the shell. */
async function findUnit(pid: number): Promise<SourceOf<"local">["unit"]> {
  const [, service] = /\/([^/\n]+\.service)$/m.exec(await Deno.readTextFile(`/proc/${pid}/cgroup`)) ?? [];
  if (service === undefined || !await pathExists("/run/systemd/system")) return null;
  const { MainPID, UnitFileState } = await showUnit(service);
  return MainPID === String(pid) ? { service, isEnabled: UnitFileState === "enabled" } : null;
}

/** Looks at the server that runs on this machine. Changes nothing. */
export async function surveyLocalServer({ given, password }: StepInput<"survey">): Promise<MemberSurvey> {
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
  const [, , , port = "", socketDir, host = ""] = (await Deno.readTextFile(join(dataDir, "postmaster.pid"))).split(
    "\n",
  );
  const connection = {
    host: (socketDir === "." ? dataDir : socketDir) || host.replace("*", "localhost"),
    port,
    user: given["postgresql.superuser"] ?? user,
  };
  const server = await surveyServer(new ForeignServer(binDir, connection, password)).catch((cause) => {
    throw new Error(`${cause.message}. --postgresql-superuser names another role, and PGPASSWORD gives a password`, {
      cause,
    });
  });
  const valueOf = (name: string): [string, string] => [name, server.running[name]?.value ?? ""];
  const startPath = join(dirname(valueOf("config_file")[1]), "start.conf");
  const startText = await readTextFileIfExists(startPath);
  const output = await Deno.readLink(`/proc/${pid}/fd/1`);
  const args = [
    ...readCommandLine(pid).slice(1, -1),
    ...["-D", dataDir, ...settingFlags(["config_file", "hba_file", "ident_file", "port"].map(valueOf))],
  ];
  const source: SourceOf<"local"> = {
    kind: "local",
    unit,
    startFile: startText === null ? null : { path: startPath, text: startText },
    args,
    logFile: await Deno.stat(output).then(({ isFile }) => isFile, () => false) ? output : join(dataDir, "server.log"),
    connection,
  };
  const notes = [
    unit === null && startText === null && "whatever starts this server: no service was found, so disable it yourself",
    ...server.slots.map(({ name }) => `slot ${name}: it stays and follows no failover`),
  ];
  const problems = [
    !server.isPrimary && "The server is a standby: adopt its primary",
    startText !== null && await runOnMember("test", ["-w", startPath]).then(() => false, () => true) &&
    `The adoption and its way back must write ${startPath}: chown ${user} ${startPath}`,
    await pathExists(join(dataDir, "patroni.dynamic.json")) &&
    `Patroni has run this server: start its service, or if it is gone for good, remove ${dataDir}/patroni.dynamic.json`,
  ];
  return {
    name: given["node.name"] ?? "node1",
    user,
    source,
    server,
    node: {
      settings: { "postgresql.data_dir": dataDir, "postgresql.bin_dir": binDir },
      notes: notes.filter((one) => one !== false),
    },
    members: [],
    tags: {},
    problems: problems.filter((one) => one !== false),
  };
}

/** Debian's programs refuse to start a cluster with this file, with and without systemd. */
export async function disableStartFile({ startFile }: SourceOf<"local">): Promise<void> {
  if (startFile) {
    await Deno.writeTextFile(startFile.path, "# pgraft runs this server. Do not run pg_dropcluster.\ndisabled\n");
  }
}

/**
 * Throws if the cluster has had another member or database. Without one, the data here has every commit, and the old
 * service can run it.
 */
export async function requireAlone(config: NodeConfig, plan: AdoptionPlan, parts: readonly StatePart[]): Promise<void> {
  if (!await isManaged(join(config.node.dataDir, "ha"))) return;
  const refusal = new Error(
    "The cluster has grown or was upgraded, so there is no way back: pgraft eject leaves pgraft",
  );
  const control = await readControl(config.postgresql.dataDir);
  if (!control.ok || control.value.systemId !== plan.systemId) throw refusal;
  // A removed node knows only the others, which have gone on without it.
  const isOther = ({ id }: { readonly id: number }): boolean => id !== config.node.id;
  if (await pathExists(join(config.node.dataDir, REMOVAL_FILE))) throw refusal;
  const running = await queryLocalCluster(config);
  if (running !== null) {
    if (running.members.some(isOther)) throw refusal;
    return;
  }
  using _lock = await lockLocalNode(config);
  const known = await readCluster(config, parts);
  if (known.kind === "unreadable") {
    throw new Error(`It is unknown whether other members have newer data (${known.why}): pgraft eject leaves pgraft`);
  }
  if (known.members.some(isOther)) throw refusal;
}

/** Stops the node, and gives the data directory and Debian's start.conf their former files. Safe to repeat. */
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
      // A server that was ejected before has its certificate there.
      const isUsed = (await readTextFileIfExists(join(originals, "postgresql.conf")))?.includes(TLS_DIRECTORY);
      if (data.options.tls && !isUsed) await destroyPath(data.file(TLS_DIRECTORY), { kind: "scratch" });
    }
    for (const name of REPLACED_FILES) {
      const text = await readTextFileIfExists(join(originals, name));
      await (text === null ? removeIfThere(data.file(name)) : writeDurably(data.file(name), text));
      await removeIfThere(data.file(`${name}.before-pgraft`));
    }
    await removeIfThere(data.file(PARAMETERS_FILE));
    await syncPath(data.path);
    // From here on the old server may run, and a repetition must leave it alone.
    await Deno.rename(originals, `${originals}.restored`);
    await syncPath(workDir);
  }
  if (startFile) await Deno.writeTextFile(startFile.path, startFile.text);
}

/** Starts a server that has no unit, and waits until it admits clients. */
export async function awaitFormerServer(
  { postgresql }: NodeConfig,
  { unit, args, logFile, connection }: SourceOf<"local">,
): Promise<void> {
  const binDir = postgresql.binDir ?? "";
  const where = new ForeignServer(binDir, connection).conninfo();
  let isStarted = unit !== null;
  await waitOnMember(`PostgreSQL to start; see ${logFile}`, async () => {
    // A server that still runs may be at the end of its shutdown.
    if (!isStarted && !await isServerRunning(binDir, postgresql.dataDir)) {
      await startDetached([join(binDir, "postgres"), ...args], { logFile });
      isStarted = true;
    }
    await runOnMember(join(binDir, "pg_isready"), ["-d", where]);
    return true;
  });
}
