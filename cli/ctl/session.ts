import { dirname, join, resolve } from "node:path";
import {
  formatHostPort,
  type HostPort,
  messageOf,
  nullIfMissing,
  parsedValue,
  parseHost,
  parseHostPort,
  type ValueType,
} from "../../base/mod.ts";
import { CLUSTER_RESPONSE, NODES_RESPONSE } from "../../server/ha/schemas.ts";
import { type IniEntry, parseIni } from "../../server/platform/config/ini.ts";
import { findApiSocket } from "../../server/platform/config/load.ts";
import { readSecretFile } from "../../server/platform/config/secret_file.ts";
import { CONFIG_FILE_VARIABLE } from "../../server/platform/config/sources.ts";
import { readTextAsRoot } from "../../server/platform/os/root_files.ts";
import {
  type ArgumentTable,
  type ArgumentValues,
  choiceType,
  type CliCommand,
  type CliContext,
  type CommandDefinition,
  type CommandInput,
  defineCommand,
  FILE_TYPE,
  flagOption,
  listOption,
  type OptionTable,
  type OptionValues,
  optionWithDefault,
  quoteInput,
  secondsType,
  textType,
  valueOption,
  wholeNumberType,
} from "../command.ts";
import {
  CommandFailure,
  createPaint,
  escapeLine,
  escapeLines,
  EXIT,
  type Io,
} from "../io.ts";
import {
  type ApiEndpoint,
  type ClientTls,
  createCtlClient,
  type CtlClient,
} from "./client.ts";
import { formatData, OUTPUT_FORMATS, type OutputFormat } from "./output.ts";

const DEFAULT_TIMEOUT_MS = 10_000;
/** A command that may wait long for its work gives up on a silent cluster after this time. */
const LOOKUP_TIMEOUT_MS = 20_000;
const HOUR_MS = 3_600_000;
const KEYS = ["api", "name", "token_file", "ca_file", "cert_file", "key_file"];
/** The port of `[api] listen` by default. */
const DEFAULT_PORT = 8008;
const MAX_NODE_ID = 1000;

/** A node ID, for arguments that cannot take a name. */
export const NODE_ID_TYPE: ValueType<number> = wholeNumberType(
  "ID",
  1,
  MAX_NODE_ID,
);

/** A member's ID or name. {@linkcode resolveNodeNames} resolves names before the command runs. */
export const NODE_TYPE: ValueType<number | NodeName> = {
  placeholder: "NODE",
  allowed: `${NODE_ID_TYPE.allowed}, or the name of a node`,
  offer: "nothing",
  parse: (text) =>
    /^\d*$/.test(text)
      ? NODE_ID_TYPE.parse(text)
      : parsedValue({ nodeName: text }),
};

/** Like {@linkcode NODE_TYPE}, for the target of a switchover, failover or transfer. */
export const TARGET_TYPE: ValueType<number | NodeName> = {
  ...NODE_TYPE,
  placeholder: "TARGET",
};

/** Parses an API address. The default port is 8008. Text that starts with a slash is a socket path. */
const API_ADDRESS_TYPE: ValueType<ApiAddress> = {
  placeholder: "HOST:PORT",
  allowed:
    "host:port, a URL or the path of a socket, such as 10.0.0.1:8008, https://[fd00::1]:8008 or /run/pgraft/api.sock",
  offer: "nothing",
  parse: (text) => parsedValue(parseApi(text)),
};

/** The options of every command of ctl. */
export const CTL_OPTIONS = {
  api: listOption(API_ADDRESS_TYPE, {
    help:
      "A node's API; many, or with commas, are tried in order until one answers",
    env: "PGRAFT_API",
    fallback: "default the socket of the node on this machine",
  }),
  cluster: valueOption(textType("NAME"), {
    help:
      "A section of ~/.config/pgraft/ctl.conf; it replaces --api and the options for token and certificates",
  }),
  clusterName: valueOption(textType("NAME"), {
    help: "Have a node refuse the command unless its cluster has this name",
  }),
  config: valueOption(FILE_TYPE, {
    short: "c",
    help:
      "The configuration of the node on this machine, which says where its socket is",
    env: CONFIG_FILE_VARIABLE,
  }),
  tokenFile: valueOption(FILE_TYPE, {
    help: "The file of the token to show to the API; its socket needs none",
    env: "PGRAFT_TOKEN_FILE",
  }),
  caFile: valueOption(FILE_TYPE, {
    help:
      "Certificate authorities to trust beside the system's, PEM; the API is then reached by HTTPS",
    env: "PGRAFT_CA_FILE",
  }),
  certFile: valueOption(FILE_TYPE, {
    help:
      "The certificate to show to an API that asks for one, PEM; with --key-file",
    env: "PGRAFT_CERT_FILE",
  }),
  keyFile: valueOption(FILE_TYPE, {
    help: "The private key of that certificate, PEM",
    env: "PGRAFT_KEY_FILE",
  }),
  timeout: optionWithDefault(
    secondsType("TIME", 1, HOUR_MS),
    DEFAULT_TIMEOUT_MS,
    {
      short: "t",
      help: "How long a call may take, including all retries",
      fallback: "default 10s",
    },
  ),
  output: valueOption(choiceType("FORMAT", OUTPUT_FORMATS), {
    short: "o",
    help: "table (the default), json, yaml or csv",
  }),
  json: flagOption({ short: "j", help: "The same as --output json" }),
  quiet: flagOption({ short: "q", help: "Print no confirmations and notes" }),
};

type CtlOptions = typeof CTL_OPTIONS;
type SessionOptions = OptionValues<CtlOptions> & {
  readonly shortTimeoutMs: number;
};

/** The client, I/O and common options of a running ctl command. */
export interface CtlSession {
  readonly io: Io;
  readonly client: CtlClient;
  readonly output: OutputFormat;
  readonly quiet: boolean;
  readonly timeoutMs: number;
  /** Aborted by Ctrl-C. */
  readonly signal: AbortSignal;
  readonly paint: ReturnType<typeof createPaint>;
}

/**
 * Prints a command's result.
 *
 * @param session The session.
 * @param body The result for programs.
 * @param text The human-readable form.
 */
export async function printResult(
  { io, output }: CtlSession,
  body: unknown,
  text: string,
): Promise<void> {
  await io.out(output === "table" ? `${text}\n` : formatData(output, body));
}

/**
 * Prints a success message, unless `--quiet` is given.
 *
 * @param session The session.
 * @param body The result for programs.
 * @param text The human-readable form.
 */
export async function printSuccess(
  session: CtlSession,
  body: unknown,
  text: string,
): Promise<void> {
  if (session.quiet && session.output === "table") return;
  await printResult(session, body, text);
}

/**
 * Prints a note to standard error, unless `--quiet` is given.
 *
 * @param session The session.
 * @param text A sentence.
 */
export async function printNote(
  { io, quiet }: Pick<CtlSession, "io" | "quiet">,
  text: string,
): Promise<void> {
  if (!quiet) await io.err(`pgraft: ${escapeLines(text)}\n`);
}

function endpointOf(address: ApiAddress, isTls: boolean): ApiEndpoint {
  if ("socket" in address) {
    const { socket } = address;
    return { name: socket, origin: "http://localhost", socket };
  }
  const { hostPort, scheme } = address;
  const origin = `${scheme ?? (isTls ? "https" : "http")}://${hostPort}`;
  return { name: hostPort, origin, socket: null };
}

/** Returns the addresses of `--api`, or else the local node's socket. */
async function addressesOf(
  { api, config }: OptionValues<CtlOptions>,
  io: Io,
): Promise<readonly ApiAddress[]> {
  if (api.length > 0) return api;
  const readFile = (path: string): Promise<string | null> =>
    readCtlConfigFile(io, path);
  try {
    const socket = await findApiSocket({ file: config, env: io.env, readFile });
    return [{ socket }];
  } catch (error) {
    throw new CommandFailure(messageOf(error), EXIT.failure, [
      "The configuration is needed to find the local node's socket; otherwise name a node with --api",
    ]);
  }
}

/**
 * Reads a file that an option names.
 *
 * @param io The process's I/O.
 * @param path The file.
 * @returns Its bytes.
 * @throws {CommandFailure} When it cannot be read.
 */
export async function readNamedFile(
  io: Io,
  path: string,
): Promise<Uint8Array> {
  try {
    return await io.readFile(path);
  } catch (error) {
    if (error instanceof CommandFailure) throw error;
    throw new CommandFailure(
      `The file ${path} cannot be read: ${messageOf(error)}`,
      EXIT.failure,
    );
  }
}

/** Reads a file, or standard input for `-`. Throws unless it is UTF-8, because a guess would change the text. */
export async function readNamedText(io: Io, path: string): Promise<string> {
  const bytes = await (path === "-" ? io.readInput() : readNamedFile(io, path));
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    throw new CommandFailure(
      "The input is not UTF-8; convert it, for example with iconv",
      EXIT.failure,
    );
  }
}

async function readTls(
  { caFile, certFile, keyFile }: OptionValues<CtlOptions>,
  io: Io,
): Promise<ClientTls> {
  const read = async (path: string): Promise<string> =>
    new TextDecoder().decode(await readNamedFile(io, path));
  if ((certFile === null) !== (keyFile === null)) {
    throw new CommandFailure(
      "A certificate and its key belong together: give --cert-file and --key-file, or neither",
      EXIT.usage,
    );
  }
  return {
    caCerts: caFile === null ? [] : [await read(caFile)],
    identity: certFile === null || keyFile === null
      ? null
      : { cert: await read(certFile), key: await read(keyFile) },
  };
}

function outputFormatOf(
  { output, json }: OptionValues<CtlOptions>,
): OutputFormat {
  if (!json) return output ?? "table";
  if (output === null || output === "json") return "json";
  throw new CommandFailure(
    `Give either --json or --output ${output}`,
    EXIT.usage,
  );
}

async function openSession(
  options: SessionOptions,
  io: Io,
  signal: AbortSignal,
): Promise<CtlSession> {
  const { tokenFile, timeout, quiet } = options;
  const output = outputFormatOf(options);
  const token = tokenFile === null ? null : await readSecretFile(tokenFile);
  const api = await addressesOf(options, io);
  const tls = await readTls(options, io);
  const isTls = tls.caCerts.length > 0 || tls.identity !== null;
  const client = createCtlClient({
    endpoints: [
      ...new Map(
        api.map((one) => endpointOf(one, isTls)).map((one) => [one.name, one]),
      ).values(),
    ],
    token,
    clusterName: options.clusterName,
    tls,
    timeoutMs: timeout,
    shortTimeoutMs: options.shortTimeoutMs,
    signal,
    onRetry: (why) =>
      printNote({ io, quiet }, `${escapeLine(why)}; retrying until --timeout`),
  });
  const paint = createPaint(io.color);
  return { io, client, output, quiet, timeoutMs: timeout, signal, paint };
}

async function withSession(
  options: SessionOptions,
  { io }: CliContext,
  run: (session: CtlSession) => Promise<number>,
): Promise<number> {
  const interrupt = new AbortController();
  const release = io.onInterrupt(() => interrupt.abort());
  try {
    const named = options.cluster === null
      ? {}
      : await readNamedCluster(io, options.cluster);
    const session = await openSession(
      { ...options, ...named },
      io,
      interrupt.signal,
    );
    try {
      return await run(session);
    } finally {
      session.client.close();
    }
  } finally {
    release();
  }
}

/** The input of a ctl command, with node names resolved to IDs. */
interface CtlInput<O extends OptionTable, A extends ArgumentTable> {
  readonly options: OptionValues<O & CtlOptions>;
  readonly args: WithNodeIds<ArgumentValues<A>>;
}

/** The definition of a ctl command. */
interface CtlDefinition<O extends OptionTable, A extends ArgumentTable>
  extends Omit<CommandDefinition<O, A>, "run" | "ownFlags"> {
  /** Returns the exit code. */
  readonly run: (
    call: CtlInput<O, A>,
    session: CtlSession,
  ) => Promise<number>;
}

/**
 * Defines a command that calls a node's API.
 *
 * @param row The definition, without the common options.
 * @returns The command.
 */
export function ctlCommand<O extends OptionTable, A extends ArgumentTable>(
  row: CtlDefinition<O, A>,
): CliCommand {
  const { run, ...words } = row;
  const shortTimeoutMs = "timeout" in row.options
    ? LOOKUP_TIMEOUT_MS
    : Infinity;
  return defineCommand({
    ...words,
    options: { ...CTL_OPTIONS, ...row.options },
    run: (call: CommandInput<O & CtlOptions, A>, context) =>
      withSession(
        { ...call.options as OptionValues<CtlOptions>, shortTimeoutMs },
        context,
        async (session) => {
          const args = await resolveNodeNames(session.client, call.args);
          return await run({ options: call.options, args }, session);
        },
      ),
  });
}

/** How ctl reaches a cluster. */
interface ClusterAccess {
  readonly api: readonly ApiAddress[];
  readonly clusterName?: string;
  readonly tokenFile: string | null;
  readonly caFile: string | null;
  readonly certFile: string | null;
  readonly keyFile: string | null;
}

/** Reads a configuration file; null if it is missing. Root follows no link that others can change. */
async function readCtlConfigFile(
  io: Io,
  path: string,
): Promise<string | null> {
  if (io.isRoot) return await nullIfMissing(readTextAsRoot(path));
  const bytes = await nullIfMissing(io.readFile(path));
  return bytes && new TextDecoder().decode(bytes);
}

/**
 * Reads a cluster's section of the user's ctl.conf. The section replaces all five options: a variable that is left
 * over from another cluster must neither redirect the command nor send that cluster's token here.
 *
 * @throws {CommandFailure} If the file or the section is missing or wrong.
 */
async function readNamedCluster(
  io: Io,
  name: string,
): Promise<ClusterAccess> {
  const home = io.env["HOME"] || "/";
  const path = join(
    io.env["XDG_CONFIG_HOME"] || join(home, ".config"),
    "pgraft",
    "ctl.conf",
  );
  const { entries, errors: [error] } = parseIni(
    await readCtlConfigFile(io, path) ?? "",
  );
  if (error) throw wrongLine(path, error, error.message);
  const own = entries.filter(({ section }) => section === name);
  const unknown = own.find(({ key }) => !KEYS.includes(key));
  if (unknown) {
    throw wrongLine(
      path,
      unknown,
      `There is no key ${unknown.key}; allowed: ${KEYS.join(", ")}`,
    );
  }
  const api = own.find(({ key }) => key === "api");
  if (api === undefined) {
    const known = entries.filter(({ key }) => key === "api").map((
      { section },
    ) => section);
    throw new CommandFailure(
      `${path} has no address for the cluster ${quoteInput(name)}`,
      EXIT.usage,
      [
        `Add a section [${name}] with a line api = HOST:PORT`,
        ...known.length > 0 ? [`It has ${known.join(", ")}`] : [],
      ],
    );
  }
  const fileOf = (wanted: string): string | null => {
    const value = own.find(({ key }) => key === wanted)?.value;
    return value
      ? resolve(dirname(path), value.replace(/^~(?=\/)/, () => home))
      : null;
  };
  const clusterName = own.find(({ key }) => key === "name")?.value;
  return {
    ...clusterName ? { clusterName } : {},
    api: parseAddresses(path, api),
    tokenFile: fileOf("token_file"),
    caFile: fileOf("ca_file"),
    certFile: fileOf("cert_file"),
    keyFile: fileOf("key_file"),
  };
}

function parseAddresses(path: string, entry: IniEntry): ApiAddress[] {
  return entry.value.split(",").map((text) => {
    const parsed = API_ADDRESS_TYPE.parse(text.trim());
    if (parsed.ok) return parsed.value;
    throw wrongLine(path, entry, `api takes ${API_ADDRESS_TYPE.allowed}`);
  });
}

function wrongLine(
  path: string,
  { line }: Pick<IniEntry, "line">,
  message: string,
): CommandFailure {
  return new CommandFailure(`${path}:${line}: ${message}`, EXIT.usage);
}

/** The address of a node's API: a TCP address or the path of a Unix socket. */
type ApiAddress = {
  /** `host:port`. */
  readonly hostPort: string;
  /** Null if the address has no scheme. */
  readonly scheme: "http" | "https" | null;
} | { readonly socket: string };

function parseWithDefaultPort(text: string): HostPort | null {
  const host = parseHost(text);
  return host === null ? parseHostPort(text) : { host, port: DEFAULT_PORT };
}

function parseApi(text: string): ApiAddress | null {
  if (text.startsWith("/")) return { socket: text };
  const match = /^(?:(https?):\/\/)?([^/]+)\/?$/.exec(text);
  const address = parseWithDefaultPort(match?.[2] ?? "");
  if (match === null || address === null) return null;
  const [, scheme] = match;
  return {
    hostPort: formatHostPort(address),
    scheme: scheme === "http" || scheme === "https" ? scheme : null,
  };
}

/** A member's name that is not yet resolved to its ID. */
export interface NodeName {
  readonly nodeName: string;
}

/** A command's values, with node names replaced by IDs. */
type WithNodeIds<T> = {
  readonly [K in keyof T]: T[K] extends infer V
    ? V extends NodeName ? number : V
    : never;
};

function isNodeName(value: unknown): value is NodeName {
  return typeof value === "object" && value !== null && "nodeName" in value;
}

/**
 * Looks a member up by its name. Unless a member has that name, `primary` stands for the primary.
 *
 * @param client The API client.
 * @param name The name.
 * @returns The member's ID.
 * @throws {CommandFailure} When no member or more than one has that name.
 */
async function findNodeId(client: CtlClient, name: string): Promise<number> {
  const { nodes: members } = await client.get(NODES_RESPONSE, "/v1/nodes");
  const [found, ...more] = members.filter((one) => one.name === name);
  if (found !== undefined && more.length === 0) return found.id;
  if (found === undefined && name === "primary") {
    const { primary } = await client.get(CLUSTER_RESPONSE, "/v1/cluster");
    if (primary) return primary.id;
  }
  const names = members.map(({ id, name }) => `${quoteInput(name)} (${id})`);
  throw new CommandFailure(
    found === undefined
      ? `No node has the name ${quoteInput(name)}`
      : `More than one node has the name ${quoteInput(name)}: give its number`,
    EXIT.failure,
    [
      `The nodes are ${names.join(", ")}`,
      "A cluster is named with --cluster, not by an argument",
    ],
    "not_found",
  );
}

/**
 * Replaces node names with IDs.
 *
 * @param client The API client. It is used only if a value is a name.
 * @param values The parsed values.
 * @returns The values with IDs.
 * @throws {CommandFailure} When a name is not that of exactly one member.
 */
export async function resolveNodeNames<T extends object>(
  client: CtlClient,
  values: T,
): Promise<WithNodeIds<T>> {
  const numbered: Record<string, unknown> = {};
  for (const [key, value] of Object.entries(values)) {
    numbered[key] = isNodeName(value)
      ? await findNodeId(client, value.nodeName)
      : value;
  }
  return numbered as WithNodeIds<T>;
}
