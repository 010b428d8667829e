import { readCtlConfigFile, readNamedCluster } from "./named_clusters.ts";
import { formatData, OUTPUT_FORMATS, type OutputFormat } from "./output.ts";
import { messageOf } from "../../base/mod.ts";
import {
  CONFIG_FILE_VARIABLE,
  findApiSocket,
  readSecretFile,
} from "../../server/config/mod.ts";
import {
  type CliCommand,
  type CliContext,
  type CommandDefinition,
  type CommandInput,
  defineCommand,
} from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import type { Io } from "../io.ts";
import {
  type ArgumentTable,
  type ArgumentValues,
  flagOption,
  listOption,
  type OptionTable,
  type OptionValues,
  optionWithDefault,
  valueOption,
} from "../options.ts";
import { createPaint, escapeLine, escapeLines } from "../style.ts";
import { choiceType, FILE_TYPE, secondsType, textType } from "../text_types.ts";
import { API_ADDRESS_TYPE, type ApiAddress } from "./api_address.ts";
import {
  type ApiEndpoint,
  type ClientTls,
  createCtlClient,
  type CtlClient,
} from "./client.ts";
import { resolveNodeNames, type WithNodeIds } from "./node_names.ts";

const DEFAULT_TIMEOUT_MS = 10_000;
/** A command that may wait long for its work gives up on a silent cluster after this time. */
const LOOKUP_TIMEOUT_MS = 20_000;
const HOUR_MS = 3_600_000;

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
