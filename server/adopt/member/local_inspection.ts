/**
 * The dry run for a single server on this machine. It finds the running postmaster, and records how it was started, so
 * that a rollback can start it in the same way.
 *
 * @module
 */
import { basename, dirname, join } from "node:path";
import {
  cwdOf,
  findAccount,
  listPids,
  nullIfSystemError,
  pathExists,
  readCommandLine,
  readTextFileIfExists,
} from "../../../base/mod.ts";
import { settingFlags, wasManaged } from "../../../pg/instance/mod.ts";
import type { AdoptedServerFacts, SourceOf, SourceReport, StepInput } from "../messages.ts";
import { ForeignServer } from "./foreign_server.ts";
import { continueAs, runOnMember, succeeds } from "./machine.ts";
import { inspectServer } from "./preflight.ts";
import { showUnit } from "./services.ts";

/** Inspects the server that runs on this machine. Changes nothing. */
export async function inspectLocalServer(
  input: StepInput<"inspectSource">,
): Promise<SourceReport> {
  const { overrides } = input;
  const pid = await findPostmaster(overrides["postgresql.data_dir"]);
  const unit = await findUnit(pid);
  const user = await findProcessOwner(pid);
  continueAs(user);

  // A postmaster's working directory is its data directory. If it has exited meanwhile, reading `exe` throws.
  const dataDir = cwdOf(pid) ?? "";
  const binDir = dirname(await Deno.readLink(`/proc/${pid}/exe`));
  if (await wasManaged(dataDir)) {
    throw new Error(`The database in ${dataDir} is already managed by pgraft. Check pgraft ctl status`);
  }
  const connection = { ...await readAddress(dataDir), user: overrides["postgresql.superuser"] ?? user };
  const server = await inspectServer(new ForeignServer(binDir, connection, input.password)).catch((cause) => {
    throw new Error(
      `${cause.message}. Use --postgresql-superuser to connect as another role, and PGPASSWORD to supply a password`,
      {
        cause,
      },
    );
  });

  const valueOf = (name: string): string => server.running[name]?.value ?? "";
  // On Debian, start.conf determines whether the server starts at boot.
  const startPath = join(dirname(valueOf("config_file")), "start.conf");
  const startText = await readTextFileIfExists(startPath);
  // The original command may have relied on its environment or on relative paths, so state these explicitly.
  const flags = settingFlags(["config_file", "hba_file", "ident_file", "port"].map((name) => [name, valueOf(name)]));
  // Drop the program, and the empty string after the final NUL of /proc/PID/cmdline.
  const originalArgs = readCommandLine(pid).slice(1, -1);
  const source: SourceOf<"local"> = {
    kind: "local",
    unit,
    startFile: startText === null ? null : { path: startPath, text: startText },
    args: [...originalArgs, "-D", dataDir, ...flags],
    logFile: await findLogFile(pid, dataDir),
    connection,
  };

  return {
    name: overrides["node.name"] ?? "node1",
    user,
    source,
    server,
    node: {
      settings: { "postgresql.data_dir": dataDir, "postgresql.bin_dir": binDir },
      notes: listNotes(source, server),
    },
    members: [],
    tags: {},
    problems: await listProblems(source, server, { user, dataDir }),
  };
}

async function findProcessOwner(pid: number): Promise<string> {
  const { uid } = await Deno.stat(`/proc/${pid}`);
  const account = uid === null ? null : findAccount(uid);
  if (account) return account.name;
  throw new Error(`Could not look up the OS user of PostgreSQL process ${pid}. Add the user to /etc/passwd`);
}

/** Lists what the adoption does not carry over. */
function listNotes({ unit, startFile }: SourceOf<"local">, server: AdoptedServerFacts): string[] {
  const notes: string[] = [];
  if (unit === null && startFile === null) {
    notes.push("automatic startup: no service was found for this server, so manually disable anything that starts it");
  }
  for (const { name } of server.slots) {
    notes.push(`replication slot ${name}: remains on this node, and does not move to a new primary after a failover`);
  }
  return notes;
}

/** Lists what prevents an adoption in place. */
async function listProblems(
  { startFile }: SourceOf<"local">,
  server: AdoptedServerFacts,
  { user, dataDir }: { readonly user: string; readonly dataDir: string },
): Promise<string[]> {
  const problems: string[] = [];
  if (!server.isPrimary) problems.push("The server is a standby. Adopt its primary instead");
  if (startFile !== null && !await succeeds(runOnMember("test", ["-w", startFile.path]))) {
    problems.push(
      `Adoption and rollback require write access to ${startFile.path}. Run chown ${user} ${startFile.path}`,
    );
  }
  if (await pathExists(join(dataDir, "patroni.dynamic.json"))) {
    problems.push(
      "This server was managed by Patroni. " +
        `Start the Patroni service, or remove ${dataDir}/patroni.dynamic.json if Patroni is no longer used`,
    );
  }
  return problems;
}

/** Returns the PID of the server in `dataDir`, or else of the only server on this machine. */
async function findPostmaster(dataDir: string | undefined): Promise<number> {
  const candidates = dataDir === undefined ? listPids() : await readPidFile(dataDir);
  const [pid, ...others] = candidates.filter(isPostmaster);
  if (others.length > 0) {
    throw new Error(
      "Multiple PostgreSQL servers are running on this host. Select one with --postgresql-data-dir DIRECTORY",
    );
  }
  if (pid !== undefined) return pid;
  throw new Error(
    `PostgreSQL is not running ${dataDir ? `in ${dataDir}` : "on this host"}. Start it, or specify --from URL`,
  );
}

/** Returns the PID in postmaster.pid, or none if there is no such file. */
async function readPidFile(dataDir: string): Promise<number[]> {
  const text = await readTextFileIfExists(join(dataDir, "postmaster.pid"));
  return text === null ? [] : [parseInt(text, 10)];
}

/** Recognizes a postmaster by its command line. Its children overwrite theirs with a process title. */
function isPostmaster(pid: number): boolean {
  const [program = "", first] = readCommandLine(pid);
  return /^post(?:gres|master)$/.test(basename(program)) && first !== "--single";
}

/**
 * Finds the systemd unit that runs the postmaster. Its cgroup is not enough: a server that was started by hand is in
 * the cgroup of whichever service started the shell.
 */
async function findUnit(pid: number): Promise<SourceOf<"local">["unit"]> {
  const cgroups = await Deno.readTextFile(`/proc/${pid}/cgroup`);
  const service = /\/([^/\n]+\.service)$/m.exec(cgroups)?.[1];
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
