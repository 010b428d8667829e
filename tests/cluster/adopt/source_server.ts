/**
 * The fixture of the tests of `pgraft adopt`: a plain PostgreSQL server, and a shell in which to run pgraft beside it.
 *
 * Everything lives below one temporary directory, `$ROOT`: the server in `pg`, pgraft's nodes in `node1`, `node2` and
 * so on, and stand-ins for commands in `bin`. A ledger is a set of clients that insert numbered rows, and remember
 * which were acknowledged.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { dirname, join } from "node:path";
import { cwdOf, listPids, readCommandLine, sendSignal } from "../../../base/mod.ts";
import { type Binaries, findBinaries } from "../../../pg/instance/mod.ts";
import { print } from "../../kits/base/print.ts";
import { NODE_LAUNCHER, quoteForShell, RUN_PGRAFT, until } from "../../kits/nodes/mod.ts";
import { type Ledger, LEDGER_TABLE } from "../../kits/postgres/mod.ts";
import { PlainServer } from "../../kits/postgres/plain_server.ts";
import { findProgram, tryTool } from "../../kits/programs.ts";

/** Options of `until()` for waits that include a clone or a start. */
export const ADOPTION_LIMITS = { timeoutMs: 180_000, longestPauseMs: 500 };
/** The exit code of a command that SIGKILL has terminated. */
export const KILLED = 137;
const EXIT_FAILURE = 1;
/** The exit code of psql if it cannot connect. */
const PSQL_REFUSED = 2;
/** So many new rows prove that clients can write. */
const PROOF_ROWS = 5;

/**
 * Stands in for `sh`. `pgraft adopt` runs each of its steps as `adopt-step` through a shell, with a JSON request on
 * stdin. If that names the step in `KILL_AT`, this script kills its parent instead. All else goes to the real shell.
 */
const STEP_SHELL = String.raw`#!/bin/sh
[ -n "$KILL_AT" ] || exec /bin/sh "$@"
case $* in *adopt-step*) ;; *) exec /bin/sh "$@" ;; esac
request=$(cat)
case $request in *"\"step\":\"$KILL_AT\""*) kill -KILL $PPID; exit ;; esac
printf %s "$request" | /bin/sh "$@"`;

/**
 * Stands in for `ssh`. It drops the six words of options, which leaves the host and the command. It runs the command
 * here, and redirects the paths in its input to the host's directory: the machine 127.N.N.2 is node2.
 */
const LOCAL_SSH = String.raw`#!/bin/sh
shift 6
sed "s|$ROOT/node1|$ROOT/node$(echo "$1" | cut -d. -f4)|g" | /bin/sh -c "$2"`;

/** Where a server listens. Each test has its own network, so that tests can run side by side. */
export interface SourceAddress {
  /** The first three bytes of the addresses. Node N is at `network.N`. */
  readonly network: string;
  readonly port: number;
}

/** A server to adopt, with a shell that runs pgraft nodes on neighboring loopback addresses. It needs root. */
export class SourceServer extends PlainServer {
  /** @param network The first three bytes of the addresses. */
  private constructor(
    binaries: Binaries,
    root: string,
    readonly network: string,
    readonly host: string,
    readonly port: number,
  ) {
    super(binaries, root);
  }

  /** Starts a server at `network.hostByte`, after running the script `setUp` in its new data directory. */
  static async start(network: string, hostByte: number, port: number, setUp: string): Promise<SourceServer> {
    const server = new SourceServer(
      await findBinaries(dirname(findProgram("initdb"))),
      await Deno.makeTempDir({ prefix: "pgraft-adopt-" }),
      network,
      `${network}.${hostByte}`,
      port,
    );

    const { root, host } = server;
    await Deno.mkdir(join(root, "bin"));
    const pgraft = `#!/bin/sh\nexec ${quoteForShell([Deno.execPath(), ...RUN_PGRAFT])} "$@"`;
    for (const [name, text] of Object.entries({ sh: STEP_SHELL, ssh: LOCAL_SSH, pgraft })) {
      await Deno.writeTextFile(join(root, "bin", name), `${text}\n`, { mode: 0o755 });
    }

    await server.initdb("--encoding=UTF8", "--locale=C.UTF-8");
    await server.run(`cd pg/data
printf '%s\\n' "listen_addresses = '${host}'" 'port = ${port}' >>postgresql.conf
echo "unix_socket_directories = '/var/run/postgresql'" >>postgresql.conf
echo 'host all postgres 127.0.0.0/8 trust' >>pg_hba.conf
${setUp}
chown -R postgres ..`);

    await server.control("start");
    await server.query(`create table ${LEDGER_TABLE} (writer int, number int)`);
    return server;
  }

  /** Starts a server on node 1's address, to be adopted in place. */
  static startLocal({ network, port }: SourceAddress, setUp: string): Promise<SourceServer> {
    return SourceServer.start(network, 1, port, setUp);
  }

  /** Starts a server at `network.9`, which no node has, to be migrated with `--from`. */
  static startRemote({ network, port }: SourceAddress, setUp: string): Promise<SourceServer> {
    return SourceServer.start(network, 9, port, setUp);
  }

  protected override environment(): Record<string, string> {
    return { PATH: [join(this.root, "bin"), this.binaries.dir, Deno.env.get("PATH")].join(":"), ROOT: this.root };
  }

  /** Runs a script in the root, checks its exit code, and returns all its output. */
  async run(script: string, code = 0, env: Readonly<Record<string, string>> = {}): Promise<string> {
    const ended = await tryTool(["/bin/sh", "-ec", `exec 2>&1\n${script}`], {
      cwd: this.root,
      env: { ...this.environment(), ...env },
    });
    assertEquals(ended.code, code, `${script}\n${ended.stdout}${await this.#logs()}`);
    return ended.stdout.trim();
  }

  /** Runs a script that must fail, and returns all its output. */
  runFailing(script: string, env: Readonly<Record<string, string>> = {}): Promise<string> {
    return this.run(script, EXIT_FAILURE, env);
  }

  /** Runs a psql command whose connection must be refused, and returns all its output. */
  runRefusedPsql(script: string): Promise<string> {
    return this.run(script, PSQL_REFUSED);
  }

  /** The end of each node's log, for the message of a failed assertion. */
  async #logs(): Promise<string> {
    return (await tryTool(["/bin/sh", "-c", "tail -n 25 node*/pgraft.log"], { cwd: this.root })).stdout;
  }

  /** Runs SQL as the superuser, and returns a line for each row, with `|` between the columns. */
  query(sql: string, host = this.host): Promise<string> {
    return this.run(`psql -XAtq -h ${host} -p ${this.port} -U postgres -c "$SQL"`, 0, { SQL: sql });
  }

  /** Runs `pgraft adopt` for node 1, checks its exit code, and returns its output. */
  adopt(flags: string, code = 0, env: Readonly<Record<string, string>> = {}): Promise<string> {
    return this.run(`pgraft adopt --dir "$ROOT/node1" ${flags}`, code, env);
  }

  /** Runs a `pgraft adopt` that must fail, and returns its output. */
  adoptFailing(flags: string): Promise<string> {
    return this.adopt(flags, EXIT_FAILURE);
  }

  /** Runs `pgraft adopt`, and kills it just before the step with this name. */
  adoptKilledBefore(step: string, flags: string): Promise<string> {
    return this.adopt(flags, KILLED, { KILL_AT: step });
  }

  /** Starts a node that `pgraft init` has written. */
  async serve(node: number): Promise<void> {
    const serve = `${NODE_LAUNCHER} pgraft serve --config "$ROOT/node${node}/pgraft.conf"`;
    await this.run(`${serve} >node${node}/pgraft.log 2>&1 </dev/null &`);
  }

  /** Kills every process that works in a directory below the root, or names it. */
  kill(directory = ""): void {
    const path = join(this.root, directory);
    for (const pid of listPids()) {
      if (cwdOf(pid)?.startsWith(path) || readCommandLine(pid).some((arg) => arg.startsWith(path))) {
        sendSignal(pid, "SIGKILL");
      }
    }
  }

  /** Waits until clients write, and checks that a server has every row that was acknowledged. */
  async assertNothingLost(ledger: Ledger, host = this.host): Promise<void> {
    await ledger.untilAcknowledged(PROOF_ROWS, ADOPTION_LIMITS.timeoutMs);
    const acknowledged = ledger.rows().filter(({ outcome }) => outcome === "acknowledged");
    await until(async () => {
      const rows = new Set((await this.query(`table ${LEDGER_TABLE}`, host)).split("\n"));
      return acknowledged.every(({ writer, number }) => rows.has(`${writer}|${number}`)) || null;
    }, { what: `${host} has every acknowledged row`, ...ADOPTION_LIMITS });
  }

  /**
   * Restarts node 1, takes a backup through `node`, kills the cluster, and restores it as node 4. Checks that the
   * ledger's table has as many rows as before, and returns the address of node 4.
   */
  async backUpAndRestore(node: number, ledger: Ledger): Promise<string> {
    const ctl = `pgraft ctl --config "$ROOT/node${node}/pgraft.conf" backup`;
    await this.serve(1);
    await this.run("install -d -o postgres backups");
    await until(() => this.run(`${ctl} setup "$ROOT/backups"`), { what: "node 1 is back", ...ADOPTION_LIMITS });

    await ledger.stop();
    const host = `${this.network}.4`;
    const rows = `select count(*) from ${LEDGER_TABLE}`;
    const count = await this.query(rows, `${this.network}.${node}`);
    await until(() => this.run(`${ctl} create`), { what: "a backup is made", ...ADOPTION_LIMITS });

    for (const directory of ["node", "pg"]) this.kill(directory);
    await this.run(
      `pgraft restore --repository "$ROOT/backups" --to latest --backup-key-file node${node}/data/backup_keys \
  --dir "$ROOT/node4" --address ${host} --postgresql-listen ${host}:${this.port}`,
    );

    await this.serve(4);
    const restoredCount = await until(() => this.query(rows, host), {
      what: "the restored node opens",
      ...ADOPTION_LIMITS,
    });
    assertEquals(restoredCount, count);
    return host;
  }
}

/** Prints the longest pause between acknowledged writes, from the row with the index `since`. */
export function reportPause(ledger: Ledger, since: number): void {
  const acknowledged = ledger.rows().slice(Math.max(0, since - 1)).filter(({ outcome }) => outcome === "acknowledged");
  const times = acknowledged.map(({ endMs }) => endMs);
  const gapMs = Math.max(...times.map((ms, index) => ms - (times[index - 1] ?? ms)));
  print(`Writes stood still for ${Math.round(gapMs)} ms`);
}

/** Lists every setting that can be changed, as `name|value`. */
export const SETTINGS_SQL = "select lower(name), setting from pg_settings where context <> 'internal' order by 1";

/** Checks that two results of {@linkcode SETTINGS_SQL} differ only in what a dry run has listed. */
export function assertOnlyListedDiffer(before: string, after: string, dryRun: string): void {
  const former = new Set(before.split("\n"));
  const differing = after.split("\n").filter((line) => !former.has(line));
  const unlisted = differing.filter((line) => !dryRun.includes(`  ${line.split("|")[0]}: `));
  assertEquals(unlisted, [], dryRun);
}
