import { dirname, join, resolve } from "node:path";
import {
  formatHostPort,
  messageOf,
  nodeArgument,
  nullIfMissing,
  parsedValue,
  parseHost,
  parseHostPort,
  type ValueType,
} from "../../base/mod.ts";
import type { BodyFor } from "../../server/api/mod.ts";
import { parseIni } from "../../server/platform/config/ini.ts";
import { findApiSocket } from "../../server/platform/config/load.ts";
import { readSecretFile } from "../../server/platform/config/secret_file.ts";
import { CONFIG_FILE_VARIABLE } from "../../server/platform/config/sources.ts";
import { readTextAsRoot } from "../../server/platform/os/root_files.ts";
import { type CliCommand, defineCommand, type Outcome } from "../framework/command.ts";
import { CommandFailure, commandFailure, EXIT, refuseWithoutSudo, usageFailure } from "../framework/failure.ts";
import { readNamedText } from "../framework/input.ts";
import { listenForInterrupt } from "../framework/interrupt.ts";
import type { Io } from "../framework/io.ts";
import {
  type ArgumentTable,
  flagOption,
  listOption,
  optionalArgument,
  type OptionSpec,
  type OptionTable,
  optionWithDefault,
  requiredArgument,
  valueOption,
  type Values,
} from "../framework/options.ts";
import { confirmAction } from "../framework/prompt.ts";
import { createPaint, escapeLine, escapeLines, formatLines, type Paint, quoteInput } from "../framework/text.ts";
import { choiceType, FILE_TYPE, secondsType, textType, valueType, wholeNumberType } from "../framework/value_types.ts";
import { type ApiAddress, type ClientOptions, CtlClient } from "./client.ts";
import {
  formatData,
  formatStreamItem,
  OUTPUT_FORMATS,
  type OutputFormat,
  type TableCell,
  tableLines,
} from "./output.ts";

/** The timeout of quick lookups in a command whose `--timeout` covers long work. */
const LOOKUP_TIMEOUT_MS = 20_000;
const HOUR_MS = 3_600_000;
const KEYS = ["api", "name", "token_file", "ca_file", "cert_file", "key_file"];
/** The default port of `[api] listen`. */
const DEFAULT_PORT = 8008;
const MAX_NODE_ID = 1000;

/** A node ID, for arguments that cannot take a name. */
export const NODE_ID_TYPE: ValueType<number> = wholeNumberType("ID", 1, MAX_NODE_ID);

/** A member's ID or name. {@linkcode resolveNodeNames} resolves names before the command runs. */
export const NODE_TYPE: ValueType<number | NodeName> = {
  placeholder: "NODE",
  allowed: `${NODE_ID_TYPE.allowed}, or the name of a node`,
  parse: (text) => /^\d*$/.test(text) ? NODE_ID_TYPE.parse(text) : parsedValue({ nodeName: text }),
};

/** Like {@linkcode NODE_TYPE}, for the target of a switchover, failover or transfer. */
export const TARGET_TYPE: ValueType<number | NodeName> = { ...NODE_TYPE, placeholder: "TARGET" };

/** Parses an API address. The default port is 8008. Text that starts with a slash is a socket path. */
const API_ADDRESS_TYPE = valueType(
  "HOST:PORT",
  "host:port, a URL or the path of a socket, such as 10.0.0.1:8008, https://[fd00::1]:8008 or /run/pgraft/api.sock",
  parseApi,
);

/** The options of every command of ctl. */
export const CTL_OPTIONS = {
  api: listOption(API_ADDRESS_TYPE, "A node's API; many, or with commas, are tried in order until one answers", {
    env: "PGRAFT_API",
    fallback: "default the socket of the node on this machine",
  }),
  cluster: valueOption(
    textType("NAME"),
    "A section of ~/.config/pgraft/ctl.conf; it replaces --api and the options for token and certificates",
  ),
  clusterName: valueOption(textType("NAME"), "Have a node refuse the command unless its cluster has this name"),
  config: valueOption(FILE_TYPE, "The configuration of the node on this machine, which says where its socket is", {
    short: "c",
    env: CONFIG_FILE_VARIABLE,
  }),
  tokenFile: valueOption(FILE_TYPE, "The file of the token to show to the API; its socket needs none", {
    env: "PGRAFT_TOKEN_FILE",
  }),
  caFile: valueOption(
    FILE_TYPE,
    "Certificate authorities to trust beside the system's, PEM; the API is then reached by HTTPS",
    { env: "PGRAFT_CA_FILE" },
  ),
  certFile: valueOption(FILE_TYPE, "The certificate to show to an API that asks for one, PEM; with --key-file", {
    env: "PGRAFT_CERT_FILE",
  }),
  keyFile: valueOption(FILE_TYPE, "The private key of that certificate, PEM", { env: "PGRAFT_KEY_FILE" }),
  timeout: optionWithDefault(
    secondsType("TIME", 1, HOUR_MS),
    "10s",
    "How long a call may take, including all retries",
    { short: "t" },
  ),
  output: valueOption(choiceType("FORMAT", OUTPUT_FORMATS), "table (the default), json, yaml or csv", { short: "o" }),
  json: flagOption("The same as --output json", { short: "j" }),
  quiet: flagOption("Print no confirmations and notes", { short: "q" }),
};

type CtlOptions = Values<typeof CTL_OPTIONS>;

export const YES_OPTION: OptionSpec<boolean> = flagOption(
  "Skip the confirmation; required if standard input is not a terminal",
  { short: "y" },
);

/** The options of a command that interrupts service or destroys data. */
export const CONFIRM_OPTIONS = {
  yes: YES_OPTION,
  dryRun: flagOption("Say what would happen, and change nothing", { short: "n" }),
};

export type ConfirmFlags = Values<typeof CONFIRM_OPTIONS>;

/** `--wait` of a command that always waits. */
export const ALWAYS_WAIT_OPTION: OptionSpec<boolean> = flagOption("The default: return when it is done");

export const NODE_ARGUMENT = requiredArgument(NODE_TYPE, "The node's ID or name");
export const OPTIONAL_NODE_ARGUMENT = optionalArgument(NODE_TYPE, NODE_ARGUMENT.help);

/** Human-readable output: a string, or its lines. */
export type Lines = string | readonly string[];

/** The client, I/O and common options of a running ctl command. */
export class CtlSession implements Disposable {
  readonly client: CtlClient;
  readonly output: OutputFormat;
  readonly timeoutMs: number;
  readonly paint: Paint;
  readonly #isQuiet: boolean;
  #names: ReadonlyMap<number, string> = new Map();

  /** @param signal Aborted by Ctrl-C. */
  constructor(readonly io: Io, readonly signal: AbortSignal, options: CtlOptions, access: ClusterAccess) {
    this.output = options.json ? "json" : options.output ?? "table";
    this.timeoutMs = options.timeout;
    this.paint = createPaint(io.color);
    this.#isQuiet = options.quiet;
    this.client = new CtlClient({
      ...access,
      timeoutMs: options.timeout,
      signal,
      onRetry: (why) => this.note(`${escapeLine(why)}; retrying until --timeout`),
      onNames: (names) => this.#names = names,
    });
  }

  /** What a sentence calls a member. Every answer of the API brings the names. */
  nameOf(id: number): string {
    return this.#names.get(id) ?? `node ${id}`;
  }

  nameNodes(ids: readonly number[]): string {
    return ids.map((id) => this.nameOf(id)).join(", ");
  }

  /** A member as the argument of a command. */
  argumentFor(id: number): string {
    return nodeArgument(id, this.#names.get(id));
  }

  /** Prints a command's result: `text` in table format, otherwise `body` in the requested format. */
  async print(body: unknown, text: Lines = ""): Promise<void> {
    await this.io.out(this.output === "table" ? `${[text].flat().join("\n")}\n` : await formatData(this.output, body));
  }

  /** Like `print`, but `--quiet` suppresses the text. */
  async printSuccess(body: unknown, text: Lines): Promise<void> {
    if (!this.#isQuiet || this.output !== "table") await this.print(body, text);
  }

  /** Prints one item of a stream. Without `text`, table format falls back to JSON. */
  async printItem(item: unknown, text?: string): Promise<void> {
    const { io, output } = this;
    await io.out(
      output === "table" ? text ?? await formatStreamItem("json", item) : await formatStreamItem(output, item),
    );
  }

  printTable(body: unknown, header: readonly string[], rows: readonly TableCell[][]): Promise<void> {
    return this.print(body, tableLines(header, rows, this.paint));
  }

  /** Prints to standard error, unless `--quiet` is given. */
  async note(text: string): Promise<void> {
    if (!this.#isQuiet) await this.io.err(formatLines(`pgraft: ${text}`));
  }

  /** Asks, and throws if the user declines. With `--dry-run`, prints the consequences and returns false. */
  async mayProceed({ yes, dryRun }: Partial<ConfirmFlags>, effects: readonly string[]): Promise<boolean> {
    const lines = effects;
    if (dryRun) {
      await this.print({ dry_run: true, effects: lines }, [...lines, "Dry run: nothing was changed."].map(escapeLines));
    } else if (!yes) await confirmAction(this.io, lines, this.signal);
    return !dryRun;
  }

  /** Has a node check an action. Returns the members whose sessions would end, or throws the refusal. */
  async checkAction(body: BodyFor<"POST /v1/dry-run">): Promise<readonly number[]> {
    return (await this.client.call("POST /v1/dry-run", { body })).nodes;
  }

  [Symbol.dispose](): void {
    this.client[Symbol.dispose]();
  }
}

/** How ctl reaches a cluster. */
type ClusterAccess = Omit<ClientOptions, "timeoutMs" | "signal" | "onRetry">;

/** Reads the files that the options name. Without `--api`, finds the local node's socket. */
async function readAccess(io: Io, options: CtlOptions, shortTimeoutMs: number): Promise<ClusterAccess> {
  const { api, config, clusterName, tokenFile, caFile, certFile, keyFile } = {
    ...options,
    ...options.cluster !== null && await readNamedCluster(io, options.cluster),
  };
  const token = tokenFile === null ? null : await readSecretFile(tokenFile);
  let isDenied = false;
  const read = (path: string): Promise<string | null> =>
    readCtlConfigFile(io, path).catch((error) => {
      isDenied = error instanceof Deno.errors.PermissionDenied;
      throw error;
    });
  const addresses = api.length > 0 ? api : [{
    socket: await findApiSocket(config, io.env, read).catch((error) => {
      if (isDenied) refuseWithoutSudo(io, ", or give --api and a token");
      throw commandFailure(
        messageOf(error),
        "The configuration is needed to find the local node's socket; otherwise name a node with --api",
      );
    }),
  }];
  if ((certFile === null) !== (keyFile === null)) {
    throw usageFailure("A certificate and its key belong together: give --cert-file and --key-file, or neither");
  }
  const tls = {
    ...caFile && { caCerts: [await readNamedText(io, caFile)] },
    ...certFile && keyFile && { cert: await readNamedText(io, certFile), key: await readNamedText(io, keyFile) },
  };
  return { addresses, token, clusterName, tls, shortTimeoutMs };
}

/** Defines a command that calls a node's API. Node names in its arguments are resolved to IDs before it runs. */
export function ctlCommand<O extends OptionTable, A extends ArgumentTable>(
  row: Omit<CliCommand<O, A>, "run"> & {
    run(input: { readonly options: Values<O>; readonly args: Resolved<Values<A>> }, session: CtlSession): Outcome;
  },
): CliCommand {
  return defineCommand({
    ...row,
    async run({ options, args }, { io }): Outcome {
      // The group `ctl` adds these to each command below it.
      const common = options as CtlOptions;
      if (common.json && (common.output ?? "json") !== "json") {
        throw usageFailure(`Give either --json or --output ${common.output}`);
      }
      using signal = listenForInterrupt(io);
      const access = await readAccess(io, common, row.options?.["timeout"] ? LOOKUP_TIMEOUT_MS : Infinity);
      using session = new CtlSession(io, signal, common, access);
      return await row.run({ options, args: await resolveNodeNames(session.client, args) }, session);
    },
  });
}

/** Reads a configuration file; null if it is missing. Root does not follow symlinks that other users can change. */
async function readCtlConfigFile(io: Io, path: string): Promise<string | null> {
  if (io.isRoot) return await nullIfMissing(readTextAsRoot(path));
  const bytes = await nullIfMissing(io.readFile(path));
  return bytes && new TextDecoder().decode(bytes);
}

/**
 * Reads a cluster's section of the user's ctl.conf. The section replaces all five options: a variable that is left over
 * from another cluster must neither redirect the command nor send that cluster's token here.
 */
async function readNamedCluster(io: Io, name: string): Promise<Partial<CtlOptions>> {
  const home = io.env["HOME"] || "/";
  const path = join(io.env["XDG_CONFIG_HOME"] || join(home, ".config"), "pgraft/ctl.conf");
  const { entries, errors: [error] } = parseIni(await readCtlConfigFile(io, path) ?? "");
  if (error) throw usageFailure(`${path}:${error.line}: ${error.message}`);
  const own = new Map(entries.filter(({ section }) => section === name).map((entry) => [entry.key, entry]));
  for (const { key, line } of own.values()) {
    if (!KEYS.includes(key)) throw usageFailure(`${path}:${line}: There is no key ${key}; allowed: ${KEYS.join(", ")}`);
  }
  const api = own.get("api");
  if (!api) {
    const known = entries.filter(({ key }) => key === "api").map(({ section }) => section);
    throw usageFailure(
      `${path} has no address for the cluster ${quoteInput(name)}`,
      `Add a section [${name}] with a line api = HOST:PORT`,
      ...known.length > 0 ? [`It has ${known.join(", ")}`] : [],
    );
  }
  const fileOf = (key: string): string | null => {
    const value = own.get(key)?.value;
    return value ? resolve(dirname(path), value.replace(/^~(?=\/)/, () => home)) : null;
  };
  const clusterName = own.get("name")?.value;
  return {
    ...clusterName && { clusterName },
    api: api.value.split(",").map((text) => {
      const address = parseApi(text.trim());
      if (address) return address;
      throw usageFailure(`${path}:${api.line}: api takes ${API_ADDRESS_TYPE.allowed}`);
    }),
    tokenFile: fileOf("token_file"),
    caFile: fileOf("ca_file"),
    certFile: fileOf("cert_file"),
    keyFile: fileOf("key_file"),
  };
}

function parseApi(text: string): ApiAddress | null {
  if (text.startsWith("/")) return { socket: text };
  const [, scheme = null, place = ""] = /^(?:(https?):\/\/)?([^/]+)\/?$/.exec(text) ?? [];
  const host = parseHost(place);
  const address = host === null ? parseHostPort(place) : { host, port: DEFAULT_PORT };
  return address && { hostPort: formatHostPort(address), scheme };
}

/** A member's name that is not yet resolved to its ID. */
export interface NodeName {
  readonly nodeName: string;
}

/** A command's values, with node names replaced by IDs. */
type Resolved<T> = { readonly [K in keyof T]: T[K] extends infer V ? V extends NodeName ? number : V : never };

function isNodeName(value: unknown): value is NodeName {
  return typeof value === "object" && value !== null && "nodeName" in value;
}

/**
 * Looks a member up by name; `primary` is an alias unless a member has that name.
 *
 * @throws {CommandFailure} When no member or more than one has that name.
 */
async function findNodeId(client: CtlClient, name: string): Promise<number> {
  const { nodes: members } = await client.call("GET /v1/nodes");
  const [found, ...more] = members.filter((one) => one.name === name);
  if (found !== undefined && more.length === 0) return found.id;
  if (found === undefined && name === "primary") {
    const { primary } = await client.cluster();
    if (primary) return primary.id;
  }
  const names = members.map(({ id, name }) => `${quoteInput(name)} (${id})`);
  throw new CommandFailure(
    found === undefined
      ? `No node has the name ${quoteInput(name)}`
      : `More than one node has the name ${quoteInput(name)}: give its number`,
    EXIT.failure,
    [`The nodes are ${names.join(", ")}`, "A cluster is named with --cluster, not by an argument"],
    "not_found",
  );
}

/**
 * Replaces node names with IDs. Calls the API only if there is a name.
 *
 * @throws {CommandFailure} When a name is not that of exactly one member.
 */
export async function resolveNodeNames<T extends object>(client: CtlClient, values: T): Promise<Resolved<T>> {
  const numbered: Record<string, unknown> = {};
  for (const [key, value] of Object.entries(values)) {
    numbered[key] = isNodeName(value) ? await findNodeId(client, value.nodeName) : value;
  }
  return numbered as Resolved<T>;
}
