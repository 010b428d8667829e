/**
 * Formats the `pgraft init --join` commands that are printed after the first node of a cluster is set up.
 *
 * @module
 */
import { basename, dirname, join } from "node:path";
import { quoteShellWord } from "../../../base/mod.ts";
import type { InitializedNode } from "../../../server/members/local/init_files.ts";
import { DEFAULT_CONFIG_FILE } from "../../../server/platform/config/sources.ts";

/**
 * The numbers for additional nodes. The first node's address and directory may each rule one out, so this list must be
 * two longer than the list of tokens.
 */
const NODE_NUMBERS = [2, 3, 4, 5];

/** Other machines cannot reach a loopback address, so all nodes of such a cluster run on this machine. */
function isSingleMachine(host: string): boolean {
  return host.startsWith("127.");
}

/** Returns the flags of `pgraft init` that lay out an additional node like the first one, each after a space. */
function locationFlags(host: string, configFile: string, number: number | undefined): string {
  const name = `node${number}`;
  const isService = configFile === DEFAULT_CONFIG_FILE;
  if (!isSingleMachine(host)) return isService ? "" : ` --dir ${name}`;

  // Nodes that share a machine each need their own directory and loopback address.
  const directory = isService ? `/srv/pgraft/${name}` : join(dirname(configFile), "..", name);
  return ` --dir ${quoteShellWord(directory)} --address 127.0.0.${number}`;
}

/** Formats the commands with which additional nodes join the first one. `sudo` is the prefix of each. */
export function formatJoinLines(
  { host, configFile, tokens }: Omit<InitializedNode, "config"> & { readonly host: string },
  failureDomain: { readonly zone: string | null | undefined; readonly site: string | null | undefined },
  sudo: string,
): string[] {
  if (tokens.length === 0) return [];

  const instruction = isSingleMachine(host)
    ? "To add nodes, run these commands on this host"
    : "To add nodes, run one of these commands on each additional host";
  const lines = ["", `${instruction}. Each token can be used once and expires in 1 hour:`];

  // A suggested address or directory must not be that of the first node.
  const directoryName = basename(dirname(configFile));
  const freeNumbers = NODE_NUMBERS.filter((number) =>
    host !== `127.0.0.${number}` && directoryName !== `node${number}`
  );
  for (const [index, token] of tokens.entries()) {
    const location = locationFlags(host, configFile, freeNumbers[index]);
    lines.push(`  ${sudo}pgraft init${location} --join ${quoteShellWord(token)}`);
  }

  const flags: string[] = [];
  if (failureDomain.zone) flags.push("--node-zone NAME");
  if (failureDomain.site) flags.push("--node-site NAME");
  if (flags.length > 0) {
    lines.push(`Add ${flags.join(" and ")} to each command to specify the failure domain of that host.`);
  }

  lines.push("To create more tokens, run pgraft ctl token join.");
  return lines;
}
