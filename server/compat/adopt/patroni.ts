import { dirname, isAbsolute, join } from "node:path";
import * as v from "valibot";
import { isUnspecified, messageOf, parseHostPort, readCommandLine, readTextFileIfExists } from "../../../base/mod.ts";
import { clientEnvironment } from "../../../pg/instance/mod.ts";
import { importPatroniNode, isPatroniTrue, keysBelow, parsePatroniFile, type PatroniKeys } from "../import.ts";
import { continueAs, MEMBER_WAIT_MS, type PatroniService, runOnMember } from "./machine.ts";

const READ_TIMEOUT_MS = 15_000;
const SOCKET_LINE = 4;
export const OWN_SERVICE = "pgraft.service";

/** The response of Patroni's `/cluster`. */
const CLUSTER = v.object({
  pause: v.optional(v.boolean(), false),
  members: v.array(v.object({ name: v.string(), role: v.string(), host: v.string() })),
});

async function tlsOptions(keys: PatroniKeys): Promise<Deno.CreateHttpClientOptions> {
  const read = async (...names: string[]): Promise<string | null> => {
    const path = names.map((name) => keys.get(name)).find(Boolean);
    return path ? await Deno.readTextFile(path) : null;
  };
  const ca = await read("ctl.cacert", "restapi.cafile", "restapi.certfile");
  const cert = await read("ctl.certfile", "restapi.certfile");
  const key = await read("ctl.keyfile", "restapi.keyfile");
  return { ...ca && { caCerts: [ca] }, ...cert && key && { cert, key } };
}

/** This machine's Patroni and its PostgreSQL. The passwords of patroni.yml never leave the machine. */
export class LocalPatroni {
  private constructor(
    readonly keys: PatroniKeys,
    readonly name: string,
    readonly dataDir: string,
    readonly binDir: string,
  ) {}

  /** Becomes Patroni's user, and reads its file. */
  static async open({ file, user }: PatroniService): Promise<LocalPatroni> {
    continueAs(user);
    const keys = parsePatroniFile(await Deno.readTextFile(file), file);
    const [name, written = ""] = [keys.get("name"), keys.get("postgresql.data_dir")];
    if (!name || !keys.has("restapi.listen") || !isAbsolute(written)) {
      throw new Error(
        `${file} needs name, restapi.listen and the full path of postgresql.data_dir: pgraft reads no PATRONI_ variables`,
      );
    }
    const dataDir = await Deno.realPath(written);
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

  /** Runs a statement as Patroni does, and returns psql's unaligned output. */
  async query(sql: string): Promise<string> {
    const { keys, dataDir, binDir } = this;
    const listen = parseHostPort(importPatroniNode(keys).settings["postgresql.listen"] ?? "");
    if (listen === null) throw new Error("Patroni's postgresql.listen is no address: correct it");
    const pidFile = await readTextFileIfExists(join(dataDir, "postmaster.pid"));
    const socket = isPatroniTrue(keys.get("postgresql.use_unix_socket")) && pidFile?.split("\n")[SOCKET_LINE];
    const login = [...keysBelow(keys, "postgresql.authentication.superuser")]
      .map(([key, text]) => [key === "username" ? "PGUSER" : `PG${key.replace("_", "").toUpperCase()}`, text]);
    return await runOnMember(join(binDir, "psql"), ["-XAtwq", "-d", "postgres", "-c", sql], {
      ...Object.fromEntries(login),
      PGHOST: socket || (isUnspecified(listen.host) ? "localhost" : listen.host),
      PGPORT: String(listen.port),
      PGCONNECT_TIMEOUT: String(READ_TIMEOUT_MS / 1000),
      PGCLIENTENCODING: "UTF8",
      // Its version is not known yet.
      ...clientEnvironment(0, "superuser"),
    });
  }
}

export function systemctl(...args: readonly string[]): Promise<string> {
  return runOnMember("systemctl", args);
}

async function showUnit(unit: string): Promise<Partial<Record<string, string>>> {
  const text = await systemctl("show", unit);
  return Object.fromEntries([...text.matchAll(/^(\w+)=(.*)$/gm)].map(([, name, value]) => [name, value]));
}

async function runningPatroni(): Promise<string> {
  const text = await systemctl(
    "list-units",
    "--plain",
    "--no-legend",
    "--type=service",
    "--state=running",
    "*patroni*",
  );
  const [only, ...more] = text.match(/^\S+/gm) ?? [];
  if (only !== undefined && more.length === 0) return only;
  throw new Error(
    only === undefined
      ? "No service of Patroni runs: start it, or name it with --patroni-service"
      : "Several services of Patroni run: name one with --patroni-service",
  );
}

/** Finds Patroni's service, and the file and the user that it runs with. */
export async function findPatroniService(given: string | null): Promise<PatroniService> {
  const service = given ?? await runningPatroni();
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
  return { service, file, user: User, isEnabled: UnitFileState === "enabled" };
}

/** Returns a function that says why pgraft's service could not run a data directory. */
export async function inspectOwnService(user: string): Promise<(dataDir: string) => string[]> {
  const unit = await showUnit(OWN_SERVICE);
  if (unit.LoadState !== "loaded") throw new Error(`${OWN_SERVICE} is missing or masked: install pgraft's package`);
  if (unit.MainPID !== "0" || unit.UnitFileState === "enabled") {
    throw new Error(`${OWN_SERVICE} runs or is enabled: systemctl disable --now pgraft`);
  }
  if (unit.User !== user) throw new Error(`Patroni runs as ${user}: set User=${user} with systemctl edit pgraft`);
  const shielded = { ProtectHome: /^\/(home|root)\//, ProtectSystem: /^\/(usr|etc)\// };
  return (dataDir) =>
    Object.entries(shielded).filter(([name, paths]) => unit[name] !== "no" && paths.test(dataDir)).map(([name]) =>
      `${OWN_SERVICE} may not write ${dataDir}: set ${name}=no with systemctl edit pgraft`
    );
}

/** Stops Patroni so that no reboot starts it. */
export async function disablePatroni({ service }: PatroniService): Promise<void> {
  await systemctl("disable", service);
  // Masking also stops packages and other units from starting it. A unit whose file is in /etc cannot be masked.
  const { FragmentPath, Id } = await showUnit(service);
  await systemctl("stop", service);
  if (FragmentPath !== `/etc/systemd/system/${Id}`) await systemctl("mask", service);
  await runOnMember("sync", ["--file-system", "/etc/systemd/system"]);
  const { MainPID, UnitFileState, WantedBy, RequiredBy } = await showUnit(service);
  const isOff = UnitFileState === "masked" || !(WantedBy || RequiredBy);
  if (MainPID === "0" && isOff) return;
  throw new Error(
    `${service} still runs, or another unit would start it: see systemctl list-dependencies --reverse ${service}`,
  );
}

/** Undoes {@linkcode disablePatroni}. */
export async function enablePatroni({ service, isEnabled }: PatroniService): Promise<void> {
  await systemctl("unmask", service);
  if (isEnabled) await systemctl("enable", service);
  await systemctl("start", service);
}
