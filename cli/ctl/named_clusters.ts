/**
 * Reads `~/.config/pgraft/ctl.conf`, in which a user gives names to clusters for `--cluster`. Each section has the
 * addresses and credentials of one cluster.
 *
 * ```ini
 * [shop]
 * api = 10.0.0.1:8008, 10.0.0.2:8008
 * token_file = ~/shop.token
 * ```
 *
 * @module
 */
import { dirname, join, resolve } from "node:path";
import { nullIfMissing } from "../../base/mod.ts";
import { parseIni } from "../../server/platform/config/ini.ts";
import { readTextAsRoot } from "../../server/platform/os/root_files.ts";
import { usageFailure } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import { quoteInput } from "../framework/text.ts";
import type { ApiAddress } from "./client.ts";
import { API_ADDRESS_TYPE, type CtlOptions, parseApiAddress } from "./options.ts";

/** The keys of a cluster's section in ctl.conf. */
const CLUSTER_KEYS = ["api", "name", "token_file", "ca_file", "cert_file", "key_file"] as const;

type ClusterKey = typeof CLUSTER_KEYS[number];

/**
 * Reads a cluster's section of the user's ctl.conf. The result overrides the address and every credential, even one
 * that the section omits: an environment variable that is left over from another cluster must neither redirect the
 * command nor send that cluster's token here.
 */
export async function readNamedCluster(io: Io, name: string): Promise<Partial<CtlOptions>> {
  const home = io.env["HOME"] || "/";
  const path = join(io.env["XDG_CONFIG_HOME"] || join(home, ".config"), "pgraft/ctl.conf");
  const { entries, errors } = parseIni(await readCtlConfigFile(io, path) ?? "");
  const [error] = errors;
  if (error) throw usageFailure(`${path}:${error.line}: ${error.message}`);

  const settings = new Map(entries.filter(({ section }) => section === name).map((entry) => [entry.key, entry]));
  for (const { key, line } of settings.values()) {
    if (!CLUSTER_KEYS.some((allowed) => allowed === key)) {
      throw usageFailure(`${path}:${line}: Unknown setting ${key}; allowed: ${CLUSTER_KEYS.join(", ")}`);
    }
  }

  const api = settings.get("api");
  if (!api) {
    const clusterNames = entries.filter(({ key }) => key === "api").map(({ section }) => section);
    const hints = [`Add a section [${name}] with a line api = HOST:PORT`];
    if (clusterNames.length > 0) hints.push(`Configured clusters: ${clusterNames.join(", ")}`);
    throw usageFailure(`${path} has no address for the cluster ${quoteInput(name)}`, ...hints);
  }

  // A path is relative to ctl.conf, or begins with ~ for the user's home.
  const fileOf = (key: ClusterKey): string | null => {
    const value = settings.get(key)?.value;
    return value ? resolve(dirname(path), value.replace(/^~(?=\/)/, () => home)) : null;
  };
  const options = {
    api: parseAddresses(api.value, `${path}:${api.line}`),
    tokenFile: fileOf("token_file"),
    caFile: fileOf("ca_file"),
    certFile: fileOf("cert_file"),
    keyFile: fileOf("key_file"),
  };
  const clusterName = settings.get("name")?.value;
  return clusterName ? { ...options, clusterName } : options;
}

function parseAddresses(list: string, location: string): ApiAddress[] {
  return list.split(",").map((text) => {
    const address = parseApiAddress(text.trim());
    if (address) return address;
    throw usageFailure(`${location}: Invalid value for api: expected ${API_ADDRESS_TYPE.allowed}`);
  });
}

/** Reads a configuration file; null if it is missing. Root does not follow symlinks that other users can change. */
export async function readCtlConfigFile(io: Io, path: string): Promise<string | null> {
  if (io.isRoot) return await nullIfMissing(readTextAsRoot(path));
  const bytes = await nullIfMissing(io.readFile(path));
  return bytes && new TextDecoder().decode(bytes);
}
