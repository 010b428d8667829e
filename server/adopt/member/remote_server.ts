/**
 * A source on another machine, as a member sees it. pgraft cannot fence it, so the cut-over depends on evidence that it
 * has shut down cleanly, and a rollback on evidence that it still runs.
 *
 * @module
 */
import { join } from "node:path";
import {
  currentUserAndGroup,
  formatHostPort,
  type HostPort,
  type Lsn,
  messageOf,
  pathExists,
  probePort,
  quoteLiteral,
  writePrivateFile,
} from "../../../base/mod.ts";
import { findBinaries, runCommand } from "../../../pg/instance/mod.ts";
import { POSTGRESQL_SETTINGS } from "../../platform/config/sections/postgresql.ts";
import { type AdoptionPlan, slotPrefix, type SourceOf, type SourceReport, type StepInput } from "../messages.ts";
import { ForeignServer } from "./foreign_server.ts";
import { continueAs, DOWNTIME_WAIT_MS, waitOnMember } from "./machine.ts";
import { inspectServer } from "./preflight.ts";
import { type AdoptingNode, type AdoptionFiles, workDirOf } from "./record.ts";
import { watchForShutdown } from "./shutdown_watch.ts";

const PASS_FILE = "source.pgpass";
const PROBE_TIMEOUT_MS = 2000;
/** The exit codes of pg_isready. */
const PING = { accepting: 0, noResponse: 2 };

/** Inspects a server on another machine. Changes nothing. The coordinator assigns the name and the slot. */
export async function inspectRemoteServer(
  files: AdoptionFiles,
  input: Extract<StepInput<"inspectSource">, { kind: "remote" }>,
): Promise<SourceReport> {
  const { connection, password, attempt } = input;
  const { overrides } = input;
  const callingUser = Deno.uid() === 0 ? null : currentUserAndGroup().user;
  const user = overrides["postgresql.os_user"] ?? callingUser ?? POSTGRESQL_SETTINGS.osUser.default ?? "";
  continueAs(user);

  const keywords = { ...connection };
  // When the checks are repeated before a cut-over, use the password that the attempt has stored.
  if (attempt !== null) keywords["passfile"] = join(workDirOf(await files.config()), PASS_FILE);
  const { dir } = await findBinaries(overrides["postgresql.bin_dir"] ?? null);
  const server = await inspectServer(new ForeignServer(dir, keywords, password));
  const tablespaces = server.requirements.tablespaces.map(({ location }) => location);
  return {
    name: "",
    user,
    source: { kind: "remote", connection, slot: "", tablespaces },
    server,
    node: { settings: { "postgresql.version": String(server.requirements.major) }, notes: [] },
    members: [],
    tags: {},
    problems: server.isPrimary ? [] : ["The source server is a standby. Specify the URL of its primary"],
  };
}

/** Stores the source's password until the cut-over, in a password file that only the node's user can read. */
export async function storePassword(workDir: string, password: string | null): Promise<void> {
  await writePrivateFile(
    join(workDir, PASS_FILE),
    password === null ? "" : `*:*:*:*:${password.replaceAll(/[\\:]/g, "\\$&")}\n`,
  );
}

/** The source of a prepared attempt. Connections use the password that {@linkcode storePassword} has stored. */
export class RemoteServer extends ForeignServer {
  constructor(private readonly node: AdoptingNode, private readonly remote: SourceOf<"remote">) {
    super(node.instance.data.options.binaries.dir, { ...remote.connection, passfile: join(node.workDir, PASS_FILE) });
  }

  /** Whether {@linkcode storePassword} has run. If not, the attempt was interrupted before replication could start. */
  hasPasswordFile(): Promise<boolean> {
    return pathExists(join(this.node.workDir, PASS_FILE));
  }

  /** Throws unless the source is running with the same database. */
  async requireRunning({ systemId }: AdoptionPlan): Promise<void> {
    const output = await this.query("select system_identifier from pg_catalog.pg_control_system()").catch(messageOf);
    if (output === systemId) return;
    throw new Error(
      "The source server is unreachable or has a different database, so the new nodes may have the only copy of the " +
        `data. Start the source server before rolling back. Detail: ${output}`,
    );
  }

  /** Waits for the source's shutdown checkpoint, and returns its LSN. See {@linkcode watchForShutdown}. */
  async awaitShutdown(onReady: () => Promise<void>): Promise<Lsn> {
    const { workDir } = this.node;
    const { data } = this.node.instance;
    const segmentBytes = (await data.control())?.segmentBytes ?? 0;
    const applicationName = `${this.remote.slot}_${Deno.pid}`;
    return await watchForShutdown(this, { workDir, segmentBytes, applicationName, onReady });
  }

  /**
   * Throws unless the source is down. A refused connection shows that. A timeout may be a network failure instead, so
   * it counts only if the operator has confirmed the shutdown (`isShutdownConfirmed`).
   */
  async requireDown({ isShutdownConfirmed }: { readonly isShutdownConfirmed: boolean }): Promise<void> {
    const { host = "", port = "" } = this.remote.connection;
    const address = { host, port: Number(port) };
    let isAccepting = false;
    const isConclusive = async (): Promise<boolean> => {
      const state = await this.#probe(address);
      switch (state) {
        case "down":
          return true;
        case "accepting":
          // `waitOnMember` retries after an error, so end the wait here and throw afterwards.
          isAccepting = true;
          return true;
        case "unreachable":
          return isShutdownConfirmed;
        case "rejecting":
          // The server is either shutting down or starting. A later probe shows which.
          return false;
      }
    };
    await waitOnMember(
      `the source server at ${formatHostPort(address)} to refuse connections, which confirms that it is down`,
      isConclusive,
      DOWNTIME_WAIT_MS,
    );
    if (isAccepting) throw new Error("The source server is accepting connections again, and pgraft cannot fence it");
  }

  /** Probes the source's port. A server that is starting or shutting down is "rejecting". */
  async #probe(address: HostPort): Promise<"down" | "unreachable" | "rejecting" | "accepting"> {
    const { kind } = await probePort(address, AbortSignal.timeout(PROBE_TIMEOUT_MS));
    if (kind === "refused") return "down";
    if (kind !== "listening") return "unreachable";

    // The listener may be a server that is about to exit, or a proxy.
    const program = join(this.binDir, "pg_isready");
    const { code } = await runCommand(program, ["-d", this.conninfo()], { timeoutMs: DOWNTIME_WAIT_MS });
    if (code === PING.accepting) return "accepting";
    return code === PING.noResponse ? "unreachable" : "rejecting";
  }

  /** Drops the slots of all members, because a member that was reinstalled no longer knows its own. */
  async dropSlots(plan: AdoptionPlan): Promise<void> {
    const prefix = quoteLiteral(slotPrefix(plan.id));
    const slots = `pg_catalog.pg_replication_slots where pg_catalog.starts_with(slot_name, ${prefix})`;
    // An active slot cannot be dropped, and its WAL sender takes a moment to exit, so retry.
    await waitOnMember("the source server to drop the replication slots", async () => {
      await this.query(`select pg_catalog.pg_terminate_backend(active_pid) from ${slots}`);
      await this.query(`select pg_catalog.pg_drop_replication_slot(slot_name) from ${slots}`);
      return true;
    }, DOWNTIME_WAIT_MS);
  }
}
