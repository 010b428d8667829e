import { dirname, isAbsolute, join } from "node:path";
import * as v from "valibot";
import {
  isUnspecified,
  messageOf,
  parseHostPort,
  readTextFileIfExists,
} from "../../base/mod.ts";
import {
  importPatroniNode,
  isPatroniTrue,
  keysBelow,
  parsePatroniFile,
  type PatroniKeys,
} from "../import/mod.ts";
import { continueAs, MEMBER_WAIT_MS, runOnMember } from "./machine.ts";
import type { PatroniService } from "./messages.ts";

const READ_TIMEOUT_MS = 15_000;
const SOCKET_LINE = 4;

/** The response of Patroni's `/cluster`. */
export const PATRONI_OWN_CLUSTER = v.object({
  pause: v.optional(v.boolean(), false),
  members: v.array(
    v.object({ name: v.string(), role: v.string(), host: v.string() }),
  ),
});

/** This machine's Patroni and its PostgreSQL. The passwords of patroni.yml never leave the machine. */
export interface LocalPatroni {
  readonly keys: PatroniKeys;
  readonly name: string;
  readonly dataDir: string;
  readonly binDir: string;
  /** Reads from the REST API. */
  get<S extends v.GenericSchema>(
    schema: S,
    path: string,
  ): Promise<v.InferOutput<S>>;
  /** Changes something through the REST API. */
  send(method: string, path: string, body: unknown): Promise<unknown>;
  /** Runs a statement as Patroni does, and returns psql's unaligned output. */
  query(sql: string): Promise<string>;
}

async function tlsOptions(
  keys: PatroniKeys,
): Promise<Deno.CreateHttpClientOptions> {
  const read = async (...names: string[]): Promise<string | null> => {
    const path = names.map((name) => keys.get(name)).find(Boolean);
    return path ? await Deno.readTextFile(path) : null;
  };
  const ca = await read("ctl.cacert", "restapi.cafile", "restapi.certfile");
  const cert = await read("ctl.certfile", "restapi.certfile");
  const key = await read("ctl.keyfile", "restapi.keyfile");
  return { ...ca && { caCerts: [ca] }, ...cert && key && { cert, key } };
}

async function callApi(
  keys: PatroniKeys,
  method: string,
  path: string,
  body?: unknown,
): Promise<string> {
  const scheme = keys.has("restapi.certfile") ? "https" : "http";
  const url = `${scheme}://${
    keys.get("restapi.connect_address") ?? keys.get("restapi.listen")
  }${path}`;
  const login = keysBelow(keys, "restapi.authentication");
  const secret = new TextEncoder().encode(
    `${login.get("username")}:${login.get("password")}`,
  );
  using client = Deno.createHttpClient(await tlsOptions(keys));
  const response = await fetch(url, {
    client,
    method,
    headers: login.size > 0
      ? { authorization: `Basic ${secret.toBase64()}` }
      : {},
    body: body === undefined ? null : JSON.stringify(body),
    signal: AbortSignal.timeout(
      method === "POST" ? MEMBER_WAIT_MS : READ_TIMEOUT_MS,
    ),
  }).catch((cause) => {
    throw new Error(`Patroni does not answer at ${url}: ${messageOf(cause)}`, {
      cause,
    });
  });
  const text = await response.text();
  if (response.ok) return text;
  throw new Error(
    `Patroni answers ${method} ${url} with status ${response.status}: see its log`,
  );
}

async function loginVariables(
  keys: PatroniKeys,
  dataDir: string,
): Promise<Record<string, string>> {
  const listen = parseHostPort(
    importPatroniNode(keys).settings["postgresql.listen"] ?? "",
  );
  if (listen === null) {
    throw new Error("Patroni's postgresql.listen is no address: correct it");
  }
  const pidFile = await readTextFileIfExists(join(dataDir, "postmaster.pid"));
  const socket = isPatroniTrue(keys.get("postgresql.use_unix_socket")) &&
    pidFile?.split("\n")[SOCKET_LINE];
  const login = [...keysBelow(keys, "postgresql.authentication.superuser")].map(
    (
      [key, text],
    ) => [
      key === "username" ? "PGUSER" : `PG${key.replace("_", "").toUpperCase()}`,
      text,
    ],
  );
  return {
    ...Object.fromEntries(login),
    PGHOST: socket || (isUnspecified(listen.host) ? "localhost" : listen.host),
    PGPORT: String(listen.port),
  };
}

function queryWithPsql(
  binDir: string,
  login: Readonly<Record<string, string>>,
  sql: string,
): Promise<string> {
  return runOnMember(join(binDir, "psql"), [
    "-XAtwq",
    "-d",
    "postgres",
    "-c",
    sql,
  ], {
    ...login,
    PGCONNECT_TIMEOUT: String(READ_TIMEOUT_MS / 1000),
    PGCLIENTENCODING: "UTF8",
    PGOPTIONS: "-c search_path=pg_catalog,pg_temp -c statement_timeout=0",
  });
}

/** Becomes Patroni's user, and reads its file. */
export async function openLocalPatroni(
  { file, user }: PatroniService,
): Promise<LocalPatroni> {
  continueAs(user);
  const keys = parsePatroniFile(await Deno.readTextFile(file), file);
  const [name, written = ""] = [
    keys.get("name"),
    keys.get("postgresql.data_dir"),
  ];
  if (!name || !keys.has("restapi.listen") || !isAbsolute(written)) {
    throw new Error(
      `${file} needs name, restapi.listen and the full path of postgresql.data_dir: pgraft reads no PATRONI_ variables`,
    );
  }
  const dataDir = await Deno.realPath(written);
  const [program = ""] =
    (await Deno.readTextFile(join(dataDir, "postmaster.opts"))).split(' "');
  const binDir = dirname(program);
  return {
    keys,
    name,
    dataDir,
    binDir,
    get: async (schema, path) =>
      v.parse(schema, JSON.parse(await callApi(keys, "GET", path))),
    send: (method, path, body) => callApi(keys, method, path, body),
    query: async (sql) =>
      await queryWithPsql(binDir, await loginVariables(keys, dataDir), sql),
  };
}
