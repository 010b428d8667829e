import { dirname, join, resolve } from "node:path";
import { nullIfMissing } from "../../base/mod.ts";
import { type IniEntry, parseIni } from "../../server/config/mod.ts";
import { readTextAsRoot } from "../../server/os_user/mod.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import type { Io } from "../io.ts";
import { quoteInput } from "../options.ts";
import { API_ADDRESS_TYPE, type ApiAddress } from "./api_address.ts";

const KEYS = ["api", "name", "token_file", "ca_file", "cert_file", "key_file"];

/** How ctl reaches a cluster. */
export interface ClusterAccess {
  readonly api: readonly ApiAddress[];
  readonly clusterName?: string;
  readonly tokenFile: string | null;
  readonly caFile: string | null;
  readonly certFile: string | null;
  readonly keyFile: string | null;
}

/** Reads a configuration file; null if it is missing. Root follows no link that others can change. */
export async function readCtlConfigFile(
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
export async function readNamedCluster(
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
