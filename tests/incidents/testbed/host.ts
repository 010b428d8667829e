import { join, relative } from "node:path";
import { present, quoteShellWord } from "../../../base/mod.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { connectPostgres, readOrEmpty, type WireAddress, type WireConnection } from "../../kits/postgres/mod.ts";
import { findProgram, runTool, type ToolResult, tryTool } from "../../kits/programs.ts";
import { StandDisk } from "../../stand/machine.ts";
import { Cgroup } from "./cgroup.ts";
import { mountOverlay, TESTBED_SOURCES } from "./image.ts";

export const PORTS = { raft: 7400, api: 8008, postgres: 5432, readWrite: 7432, readOnly: 7433 } as const;
/** The mount point of a host's data disk. */
export const DATA_DIR = "/var/lib/pgraft";
export const PGDATA = `${DATA_DIR}/pg`;
/** The mount point of the disk that all hosts share. */
export const SHARED_DIR = "/mnt/shared";

const PATH = "/opt/testbed:/opt/testbed/postgresql:/usr/sbin:/usr/bin:/sbin:/bin";
const COMMAND_TIMEOUT_MS = 240_000;
const API_TIMEOUT_MS = 2000;
/** Matches a TCP segment with a timestamp option and no data. */
const EMPTY_ACK = "ip length 52 tcp flags == ack";

interface HostOptions {
  readonly id: number;
  readonly address: string;
  readonly directory: string;
  readonly sharedDirectory: string;
  /** The command prefix that enters the host's network namespace. */
  readonly enterNetwork: readonly string[];
}

export interface HostProcess {
  /** The PID within the host. */
  readonly pid: number;
  readonly title: string;
}

/** A machine with its own network, processes, shared memory, root file system, ext4 data disk and cgroup. */
export class Host implements AsyncDisposable {
  readonly id: number;
  readonly name: string;
  /** The IP address or host name that `pgraft init` is given, and to which clients connect. */
  readonly address: string;
  readonly disk: StandDisk;
  readonly cgroup = new Cgroup();
  readonly #options: HostOptions;
  readonly #api: Deno.HttpClient;
  /** The `unshare` process and the host's process 1. Null while the host is off. */
  #boot: { readonly process: Deno.ChildProcess; readonly initPid: number } | null = null;
  #isPaused = false;

  constructor(options: HostOptions) {
    this.#options = options;
    this.id = options.id;
    this.name = `node${options.id}`;
    this.address = options.address;
    this.disk = new StandDisk(join(options.directory, "disk"));
    this.#api = Deno.createHttpClient({ proxy: { transport: "unix", path: this.path(`${DATA_DIR}/api.sock`) } });
  }

  /** Creates the file systems, and boots. */
  async provision(imageLayers: readonly string[]): Promise<void> {
    await Deno.mkdir(this.#logDirectory, { recursive: true });
    await mountOverlay(join(this.#options.directory, "root"), imageLayers);
    await this.disk.create();
    await this.boot();
    await this.sh(`install -d -m 700 -o postgres -g postgres ${DATA_DIR}`);
  }

  get isRunning(): boolean {
    return this.#boot !== null && !this.#isPaused;
  }

  /** The address of the router's read-write port, for the application's user. */
  get router(): Extract<WireAddress, { host: string }> {
    return { host: this.address, port: PORTS.readWrite, user: "app" };
  }

  get #logDirectory(): string {
    return join(this.#options.directory, "logs");
  }

  /**
   * Where this process finds a file of the host's root file system or data disk, even while the host is off. The path
   * must not pass through an absolute symbolic link, which would lead out of the host.
   */
  path(path: string): string {
    const onDisk = relative(DATA_DIR, path);
    return onDisk.startsWith("..") ? join(this.#options.directory, "root", path) : join(this.disk.path, onDisk);
  }

  /** Runs a Bash script as root. PATH has `pgraft`, `systemctl` and PostgreSQL's programs. */
  trySh(script: string): Promise<ToolResult> {
    const { initPid } = present(this.#boot, `a running ${this.name}`);
    const enter = [...this.cgroup.enter, "nsenter", `--target=${initPid}`, "--all"];
    const environment = ["env", "-i", `PATH=${PATH}`, "HOME=/root", "NO_COLOR=1"];
    const timeout = ["timeout", "--foreground", "--signal=KILL", String(COMMAND_TIMEOUT_MS / 1000)];
    return tryTool([...enter, ...environment, ...timeout, "bash", "-ec", script]);
  }

  /** Like {@linkcode trySh}, but throws if the script fails, and returns its trimmed standard output. */
  async sh(script: string): Promise<string> {
    const { code, stdout, stderr } = await this.trySh(script);
    if (code !== 0) throw new Error(`${this.name}: ${script}: exit code ${code}\n${stdout}${stderr}`);
    return stdout.trim();
  }

  /** Runs a script as the user postgres. */
  shAsPostgres(script: string): Promise<string> {
    return this.sh(asPostgres(script));
  }

  /** Starts a script in the background, and returns its PID. Its output goes to the host's log. */
  async spawn(script: string): Promise<number> {
    return Number(await this.sh(`setsid bash -ec ${quoteShellWord(script)} >>/var/log/pgraft.log 2>&1 & echo $!`));
  }

  /** Connects as the superuser over pgraft's Unix socket. */
  connect(database = "postgres"): Promise<WireConnection> {
    return connectPostgres({ address: { socket: this.path(`${DATA_DIR}/run/.s.PGSQL.${PORTS.postgres}`) }, database });
  }

  /** Runs statements as the superuser, and returns the first value of the last result, or else an empty string. */
  async sql(text: string, database = "postgres"): Promise<string> {
    using session = await this.connect(database);
    return (await session.query(text, COMMAND_TIMEOUT_MS)).rows[0]?.[0] ?? "";
  }

  /** Reads a route of the node's API. */
  async get<T>(path: string): Promise<T> {
    const signal = AbortSignal.timeout(API_TIMEOUT_MS);
    const response = await fetch(`http://localhost${path}`, { client: this.#api, signal });
    if (!response.ok) throw new Error(`${this.name}: GET ${path}: ${await response.text()}`);
    return await response.json();
  }

  /** What `pgraft ctl status` shows here. Null if the node does not respond. */
  async status(): Promise<ClusterJson | null> {
    return this.isRunning ? await this.get<ClusterJson>("/v1/cluster").catch(() => null) : null;
  }

  /** The processes whose command line matches. */
  processes(title: RegExp): HostProcess[] {
    if (this.#boot === null) return [];
    // The working directory of process 1 is the top of the host's file system.
    const proc = `/proc/${this.#boot.initPid}/cwd/proc`;
    return Array.from(Deno.readDirSync(proc), ({ name }) => Number(name))
      .filter(Number.isInteger)
      .map((pid) => ({ pid, title: readOrEmpty(`${proc}/${pid}/cmdline`).replaceAll("\0", " ").trim() }))
      .filter((process) => title.test(process.title));
  }

  /** Signals pgraft, the postmaster, or all processes with a title. Throws if there is no such process. */
  async signal(target: "pgraft" | "postmaster" | RegExp, signal: "KILL" | "STOP" | "CONT" | "TERM"): Promise<void> {
    const pidFiles = { pgraft: "/run/pgraft.pid", postmaster: `${PGDATA}/postmaster.pid` };
    const pids = target instanceof RegExp
      ? this.processes(target).map(({ pid }) => pid).join(" ")
      : `$(head -n 1 ${pidFiles[target]})`;
    await this.sh(`kill -${signal} ${pids}`);
  }

  /** pgraft's log, across all restarts. */
  log(): string {
    return readOrEmpty(join(this.#logDirectory, "pgraft.log"));
  }

  /** PostgreSQL's current log file. */
  serverLog(): string {
    return readOrEmpty(this.path(`${DATA_DIR}/run/server.log`));
  }

  /** Boots without starting pgraft. */
  async boot(): Promise<void> {
    if (this.disk.state === "fail") await this.disk.set("ok");
    const [command = "", ...args] = [
      ...this.#options.enterNetwork,
      ...["unshare", "--pid", "--mount", "--ipc", "--uts", "--fork", "--kill-child", join(TESTBED_SOURCES, "boot.sh")],
      ...[this.name, this.path("/"), this.disk.path, this.#logDirectory, this.#options.sharedDirectory],
    ];
    const process = new Deno.Command(command, { args, env: { PATH }, stdin: "piped", stdout: "piped" }).spawn();
    // The script prints a line once the host is up.
    for await (const _ of process.stdout) break;
    this.#boot = { process, initPid: Number(await runTool(["pgrep", "--parent", String(process.pid)])) };
    await this.setConnected(true);
  }

  /** Boots, and starts pgraft. */
  async powerOn(): Promise<void> {
    await this.boot();
    await this.sh("systemctl start pgraft");
  }

  /** Kills all processes at once, as when a container dies. Peers see their connections close; no write is lost. */
  async kill(): Promise<void> {
    if (this.#boot === null) return;
    const { process } = this.#boot;
    this.#boot = null;
    this.#isPaused = false;
    // Process 1 exits at the end of its input, and the kernel then kills all others.
    await process.stdin.close();
    // A process that waits for a frozen file system cannot exit.
    if (this.disk.state === "hang") await this.disk.set("ok");
    await process.status;
  }

  /** Cuts the power. Peers get no response, and the data disk loses what was not synced. */
  async powerOff(): Promise<void> {
    await this.setConnected(false);
    await this.#signalAll("STOP");
    await this.disk.set("fail");
    await this.kill();
  }

  /** Pauses the machine as a hypervisor does. No `sh()` may be in progress. */
  async pause(): Promise<void> {
    // The kernel cannot be paused. Its keepalive probes must be answered, or it would close idle connections.
    await this.#filterPackets(`${EMPTY_ACK} accept; drop;`);
    await this.#signalAll("STOP");
    this.#isPaused = true;
  }

  async resume(): Promise<void> {
    await this.setConnected(true);
    await this.#signalAll("CONT");
    this.#isPaused = false;
  }

  /** A disconnected host drops all packets to and from other hosts and clients. */
  setConnected(isConnected: boolean): Promise<void> {
    return this.#filterPackets(isConnected ? "" : "drop;");
  }

  async #filterPackets(filter: string): Promise<void> {
    const rules = `add table inet cable; flush table inet cable; table inet cable {
      chain incoming { type filter hook input priority 0; iif lo accept; ${filter} }
      chain outgoing { type filter hook output priority 0; oif lo accept; ${filter} }
    }`;
    await runTool([...this.#options.enterNetwork, findProgram("nft"), rules]);
  }

  async #signalAll(signal: "STOP" | "CONT"): Promise<void> {
    const { initPid } = present(this.#boot, `a running ${this.name}`);
    await runTool(["nsenter", `--target=${initPid}`, "--pid", "bash", "-c", `kill -${signal} -1`]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using _cgroup = this.cgroup;
    this.#api.close();
    await this.kill();
    if (this.disk.state === "slow") await this.disk.set("ok");
  }
}

/** Wraps a script so that it runs as the user postgres. */
export function asPostgres(script: string): string {
  const user = "setpriv --reuid postgres --regid postgres --init-groups env HOME=/var/lib/postgresql";
  return `${user} bash -ec ${quoteShellWord(script)}`;
}
