/**
 * Inspects and controls the Patroni on this machine, through its configuration file and its REST API.
 *
 * @module
 */
import { dirname, isAbsolute, join } from "node:path";
import * as v from "valibot";
import { isUnspecified, messageOf, parseHostPort, readCommandLine, readTextFileIfExists } from "../../../base/mod.ts";
import {
  effectivePatroniKeys,
  flattenPatroniKeys,
  isPatroniTrue,
  keysBelow,
  parsePatroniFile,
  type PatroniKeys,
} from "../../compat/patroni_file.ts";
import { importPatroniNode } from "../../compat/patroni_import.ts";
import { mergeImported } from "../../compat/import.ts";
import { continueAs, ForeignServer, succeeds, waitOnMember } from "./machine.ts";
import { type AdoptionPlan, MEMBER_WAIT_MS, type SourceOf, type SourceReport } from "../messages.ts";
import { showUnit, systemctl } from "./services.ts";
import { inspectServer } from "./preflight.ts";

const READ_TIMEOUT_MS = 15_000;
/** Several rounds of Patroni's loop. */
const PATRONI_WAIT_MS = 90_000;
/** The most WAL that a standby may have left to replay. Replaying it adds to the downtime. */
const MAX_BACKLOG_BYTES = 256 * 1024 * 1024;
const MAX_SLOT_NAME_LENGTH = 63;
/** The index of the socket directory among the lines of postmaster.pid. */
const SOCKET_LINE = 4;
const STATUS = v.object({ pause: v.optional(v.boolean(), false) });

/** Yields `primary`, `following` for a standby that streams and replays without delay, or else null. */
const ROLE_SQL = `select case when not pg_catalog.pg_is_in_recovery() then 'primary'
  when exists (select from pg_catalog.pg_stat_wal_receiver where status = 'streaming'
    and latest_end_lsn - pg_catalog.pg_last_wal_replay_lsn() < ${MAX_BACKLOG_BYTES})
    and pg_catalog.current_setting('recovery_min_apply_delay') = '0' and not pg_catalog.pg_is_wal_replay_paused() then 'following' end`;

/** The response of Patroni's `/cluster`. */
const CLUSTER = v.object({
  pause: v.optional(v.boolean(), false),
  members: v.array(v.object({ name: v.string(), role: v.string(), host: v.string() })),
});

async function tlsOptions(keys: PatroniKeys): Promise<Deno.CreateHttpClientOptions> {
  const readFirstOf = async (...names: string[]): Promise<string | null> => {
    const path = names.map((name) => keys.get(name)).find(Boolean);
    return path ? await Deno.readTextFile(path) : null;
  };
  const ca = await readFirstOf("ctl.cacert", "restapi.cafile", "restapi.certfile");
  const cert = await readFirstOf("ctl.certfile", "restapi.certfile");
  const key = await readFirstOf("ctl.keyfile", "restapi.keyfile");

  const options: Deno.CreateHttpClientOptions & Partial<Deno.TlsCertifiedKeyPem> = {};
  if (ca) options.caCerts = [ca];
  if (cert && key) {
    options.cert = cert;
    options.key = key;
  }
  return options;
}

/** This machine's Patroni and its PostgreSQL. The passwords of patroni.yml never leave the machine. */
export class LocalPatroni {
  private constructor(
    readonly keys: PatroniKeys,
    readonly name: string,
    readonly dataDir: string,
    readonly binDir: string,
  ) {}

  /** Switches to Patroni's user, and reads patroni.yml. */
  static async open({ file }: SourceOf<"patroni">, user: string): Promise<LocalPatroni> {
    continueAs(user);
    const keys = parsePatroniFile(await Deno.readTextFile(file), file);
    const name = keys.get("name");
    const configuredDir = keys.get("postgresql.data_dir") ?? "";
    if (!name || !keys.has("restapi.listen") || !isAbsolute(configuredDir)) {
      throw new Error(
        `${file} needs name, restapi.listen and the full path of postgresql.data_dir: pgraft reads no PATRONI_ variables`,
      );
    }
    const dataDir = await Deno.realPath(configuredDir);
    const [program = ""] = (await Deno.readTextFile(join(dataDir, "postmaster.opts"))).split(' "');
    return new LocalPatroni(keys, name, dataDir, dirname(program));
  }

  cluster(): Promise<v.InferOutput<typeof CLUSTER>> {
    return this.get(CLUSTER, "/cluster");
  }

  async get<S extends v.GenericSchema>(schema: S, path: string): Promise<v.InferOutput<S>> {
    return v.parse(schema, JSON.parse(await this.send("GET", path)));
  }

  /** Calls the REST API. */
  async send(method: string, path: string, body?: unknown): Promise<string> {
    const { keys } = this;
    const scheme = keys.has("restapi.certfile") ? "https" : "http";
    const url = `${scheme}://${keys.get("restapi.connect_address") ?? keys.get("restapi.listen")}${path}`;
    const login = keysBelow(keys, "restapi.authentication");
    const secret = new TextEncoder().encode(`${login.get("username")}:${login.get("password")}`);
    using client = Deno.createHttpClient(await tlsOptions(keys));
    const response = await fetch(url, {
      client,
      method,
      headers: login.size > 0 ? { authorization: `Basic ${secret.toBase64()}` } : {},
      body: body === undefined ? null : JSON.stringify(body),
      signal: AbortSignal.timeout(method === "POST" ? MEMBER_WAIT_MS : READ_TIMEOUT_MS),
    }).catch((cause) => {
      throw new Error(`Patroni does not answer at ${url}: ${messageOf(cause)}`, { cause });
    });
    const text = await response.text();
    if (response.ok) return text;
    throw new Error(`Patroni answers ${method} ${url} with status ${response.status}: see its log`);
  }

  /** Returns a client for the local PostgreSQL that connects as Patroni does. */
  async server(): Promise<ForeignServer> {
    const { keys, dataDir, binDir } = this;
    const listen = parseHostPort(importPatroniNode(keys).settings["postgresql.listen"] ?? "");
    if (listen === null) throw new Error("Patroni's postgresql.listen is no address: correct it");
    const pidFile = await readTextFileIfExists(join(dataDir, "postmaster.pid"));
    const socket = isPatroniTrue(keys.get("postgresql.use_unix_socket")) && pidFile?.split("\n")[SOCKET_LINE];
    const { username, password = null, ...options } = Object.fromEntries(
      keysBelow(keys, "postgresql.authentication.superuser"),
    );
    const host = socket || (isUnspecified(listen.host) ? "localhost" : listen.host);
    if (username) options["user"] = username;
    return new ForeignServer(binDir, { ...options, host, port: String(listen.port) }, password);
  }

  async #query(sql: string): Promise<string> {
    return await (await this.server()).query(sql);
  }

  async #leader(): Promise<string | null> {
    const { members } = await this.cluster();
    return members.find(({ role }) => role === "leader")?.name ?? null;
  }

  /** Waits until this member has seen the pause, and checks that its role and the member count still match the plan. */
  async confirmPause({ primary, standbys }: AdoptionPlan): Promise<void> {
    await waitOnMember("Patroni to pause", async () => (await this.get(STATUS, "/patroni")).pause, PATRONI_WAIT_MS);
    // A checkpoint now shortens the shutdown checkpoint.
    await this.#query("checkpoint");

    const expectedRole = this.name === primary.name ? "primary" : "following";
    const hasRole = await this.#query(ROLE_SQL) === expectedRole;
    if (hasRole && (await this.cluster()).members.length === standbys.length + 1) return;
    throw new Error("Its role or the list of members has changed: try again when the cluster has settled");
  }

  /** Tells a paused Patroni to start PostgreSQL in its former role. */
  restart({ primary }: AdoptionPlan): Promise<void> {
    return waitOnMember("Patroni to start PostgreSQL", async () => {
      // Unless it is paused, Patroni starts PostgreSQL automatically.
      if (!(await this.cluster()).pause) return true;
      if (await succeeds(this.#query("select 1"))) return true;
      if (this.name === primary.name) {
        // Never start a second primary if an operator has promoted another member.
        const leader = await this.#leader();
        if (leader !== null && leader !== this.name) return true;
      }
      await this.send("POST", "/restart", {});
      return true;
    }, PATRONI_WAIT_MS);
  }

  /**
   * Resumes Patroni once it has a leader. Without one, the race for the leader lock could promote a lagging standby.
   */
  async resume(): Promise<void> {
    if (!(await this.cluster()).pause) return;
    await waitOnMember("Patroni to have a leader", async () => await this.#leader() !== null, PATRONI_WAIT_MS);
    await this.send("PATCH", "/config", { pause: null });
  }
}

/** Returns the name of the replication slot that Patroni maintains for a member. */
export function patroniSlotName(member: string): string {
  const escape = (character: string): string => `u${String(character.codePointAt(0)).padStart(4, "0")}`;
  return member.toLowerCase().replaceAll(/[-.]/g, "_").replaceAll(/[^a-z0-9_]/gu, escape).slice(
    0,
    MAX_SLOT_NAME_LENGTH,
  );
}

/** Finds the service of Patroni that runs on this machine; null if there is none. */
export async function findRunningPatroni(): Promise<string | null> {
  const text = await systemctl(
    "list-units",
    "--plain",
    "--no-legend",
    "--type=service",
    "--state=running",
    "*patroni*",
  );
  const [service = null, ...others] = text.match(/^\S+/gm) ?? [];
  if (others.length > 0) throw new Error("Several services of Patroni run: name one with --patroni-service");
  return service;
}

/** Finds the file and the user that Patroni's service runs with. */
async function inspectService(service: string): Promise<{ source: SourceOf<"patroni">; user: string }> {
  const { MainPID, User, KillMode, UnitFileState } = await showUnit(service);
  const file = readCommandLine(Number(MainPID)).findLast((word) => word !== "");
  if (file === undefined) throw new Error(`${service} does not run: start it`);
  if (!User || !isAbsolute(file)) {
    throw new Error(
      `${service} must have User=, and the full path of patroni.yml as its last argument: systemctl edit ${service}`,
    );
  }
  if (KillMode !== "process") {
    throw new Error(`Stopping ${service} would kill PostgreSQL: set KillMode=process with systemctl edit ${service}`);
  }
  return { source: { kind: "patroni", service, file, isEnabled: UnitFileState === "enabled" }, user: User };
}

/** Detects members that are down. Patroni does not list them, but version 4 keeps their slots for a while. */
function downMemberProblems(keys: PatroniKeys, idleSlots: readonly string[]): string[] {
  const isDeclared = (slot: string): boolean =>
    keys.has(`slots.${slot}.type`) || (keys.get("ignore_slots") ?? "").split("\n").includes(`name=${slot}`);
  return idleSlots.filter((slot) => !isDeclared(slot)).map((slot) =>
    `The idle slot ${slot} may be that of a member that is down: start that member. If it is gone for good, run ` +
    `patronictl edit-config -s member_slots_ttl=0; if the slot is yours, -s slots.${slot}.type=physical`
  );
}

/** Inspects this machine's Patroni and its PostgreSQL. Changes nothing. */
export async function inspectPatroni(service: string): Promise<SourceReport> {
  const { source, user } = await inspectService(service);
  const local = await LocalPatroni.open(source, user);
  const { members, pause } = await local.cluster();
  const keys = effectivePatroniKeys(local.keys, flattenPatroniKeys(await local.get(v.unknown(), "/config")));
  const postgres = await local.server();
  const server = await inspectServer(postgres);

  const isLeader = members.some(({ name, role }) => name === local.name && role === "leader");
  const userSlots = server.slots.filter((slot) => !members.some(({ name }) => patroniSlotName(name) === slot.name));
  const idleSlots = userSlots.filter(({ isLogical, isActive }) => server.isPrimary && !isLogical && !isActive);
  const startFile = join(dirname(server.running["config_file"]?.value ?? ""), "start.conf");

  const problems: string[] = [];
  if (pause) problems.push("Patroni is paused, so somebody may be at work: patronictl resume");
  if (isLeader !== server.isPrimary) {
    problems.push("Patroni and PostgreSQL disagree on the role: wait until the cluster has settled");
  }
  for (const key of ["standby_cluster", "citus"]) {
    if (keysBelow(keys, key).size > 0) problems.push(`pgraft cannot run a cluster with ${key}`);
  }
  if (/^\s*auto\b/m.test(await readTextFileIfExists(startFile) ?? "")) {
    problems.push(`Debian would start PostgreSQL at boot: write manual into ${startFile}`);
  }
  if (await postgres.query(ROLE_SQL) === "") {
    problems.push("The standby does not stream, or its replay is paused, delayed or far behind: let it catch up");
  }
  problems.push(...downMemberProblems(keys, idleSlots.map(({ name }) => name)));

  const nodeKeys = new Map([...keys].filter(([key]) => !/^(bootstrap|tags|pause)\b/.test(key)));
  return {
    name: local.name,
    user,
    source,
    server,
    node: mergeImported(importPatroniNode(nodeKeys), {
      settings: { "postgresql.data_dir": local.dataDir, "postgresql.bin_dir": local.binDir },
      notes: userSlots.map(({ name }) => `slot ${name}: it stays and follows no failover`),
    }),
    members,
    tags: Object.fromEntries(keysBelow(keys, "tags")),
    problems,
  };
}
