/**
 * Determines how `ctl` connects to a cluster. A cluster named with `--cluster` takes precedence over `--api`, and
 * without either, `ctl` uses the Unix socket of the node on this machine.
 *
 * @module
 */
import { dirname, join, resolve } from "node:path";
import { messageOf, nullIfMissing } from "../../base/mod.ts";
import { parseIni } from "../../server/platform/config/ini.ts";
import { findApiSocket } from "../../server/platform/config/load.ts";
import { readSecretFile } from "../../server/platform/config/secret_file.ts";
import { readTextAsRoot } from "../../server/platform/os/root_files.ts";
import { commandFailure, refuseWithoutSudo, usageFailure } from "../framework/failure.ts";
import { readNamedText } from "../framework/input.ts";
import type { Io } from "../framework/io.ts";
import { quoteInput } from "../framework/text.ts";
import type { ClientOptions, TlsOptions } from "./client.ts";
import { API_ADDRESS_TYPE, type CtlOptions, parseApiAddress } from "./options.ts";

/** The keys of a cluster's section in ctl.conf. */
const CLUSTER_KEYS = ["api", "name", "token_file", "ca_file", "cert_file", "key_file"];

/** How ctl reaches a cluster. */
export type ConnectionOptions = Omit<ClientOptions, "timeoutMs" | "signal" | "onRetry">;

/** Reads the files that the options name. Without `--api`, finds the local node's socket. */
export async function resolveConnection(
  io: Io,
  options: CtlOptions,
  shortTimeoutMs: number,
): Promise<ConnectionOptions> {
  const namedCluster = options.cluster === null ? {} : await readNamedCluster(io, options.cluster);
  const effective = { ...options, ...namedCluster };
  const { api, config, clusterName, tokenFile } = effective;

  const token = tokenFile === null ? null : await readSecretFile(tokenFile);
  const addresses = api.length > 0 ? api : [{ socket: await findLocalSocket(io, config) }];
  const tls = await readTlsFiles(io, effective);
  return { addresses, token, clusterName, tls, shortTimeoutMs };
}

/** Finds the API socket in the configuration of the node on this machine. */
async function findLocalSocket(io: Io, configFile: string | null): Promise<string> {
  // The loader reduces a read error to its message, so note its class on the way.
  let isDenied = false;
  const read = (path: string): Promise<string | null> =>
    readCtlConfigFile(io, path).catch((error) => {
      isDenied = error instanceof Deno.errors.PermissionDenied;
      throw error;
    });

  try {
    return await findApiSocket(configFile, io.env, read);
  } catch (error) {
    if (isDenied) refuseWithoutSudo(io, ", or give --api and a token");
    throw commandFailure(
      messageOf(error),
      "The configuration is needed to find the local node's socket; otherwise name a node with --api",
    );
  }
}

async function readTlsFiles(io: Io, { caFile, certFile, keyFile }: CtlOptions): Promise<TlsOptions> {
  if ((certFile === null) !== (keyFile === null)) {
    throw usageFailure("A certificate and its key belong together: give --cert-file and --key-file, or neither");
  }

  const tls: TlsOptions = {};
  if (caFile) tls.caCerts = [await readNamedText(io, caFile)];
  if (certFile && keyFile) {
    tls.cert = await readNamedText(io, certFile);
    tls.key = await readNamedText(io, keyFile);
  }
  return tls;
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

  const settings = new Map(entries.filter(({ section }) => section === name).map((entry) => [entry.key, entry]));
  for (const { key, line } of settings.values()) {
    if (!CLUSTER_KEYS.includes(key)) {
      throw usageFailure(`${path}:${line}: There is no key ${key}; allowed: ${CLUSTER_KEYS.join(", ")}`);
    }
  }

  const api = settings.get("api");
  if (!api) {
    const known = entries.filter(({ key }) => key === "api").map(({ section }) => section);
    const hints = [`Add a section [${name}] with a line api = HOST:PORT`];
    if (known.length > 0) hints.push(`It has ${known.join(", ")}`);
    throw usageFailure(`${path} has no address for the cluster ${quoteInput(name)}`, ...hints);
  }

  const fileOf = (key: string): string | null => {
    const value = settings.get(key)?.value;
    return value ? resolve(dirname(path), value.replace(/^~(?=\/)/, () => home)) : null;
  };
  const options = {
    api: api.value.split(",").map((text) => {
      const address = parseApiAddress(text.trim());
      if (address) return address;
      throw usageFailure(`${path}:${api.line}: api takes ${API_ADDRESS_TYPE.allowed}`);
    }),
    tokenFile: fileOf("token_file"),
    caFile: fileOf("ca_file"),
    certFile: fileOf("cert_file"),
    keyFile: fileOf("key_file"),
  };
  const clusterName = settings.get("name")?.value;
  return clusterName ? { ...options, clusterName } : options;
}
