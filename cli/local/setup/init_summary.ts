/**
 * What `pgraft init` prints after it has written a node's files.
 *
 * @module
 */
import type { InitializedNode } from "../../../server/members/local/init_files.ts";
import type { NodeConfig } from "../../../server/platform/config/node_config.ts";
import {
  describeMachine,
  formatTuned,
  type MachineResources,
  tuneUnsetParameters,
} from "../../../server/postgres/tuning.ts";
import { CA_NOT_REPLACED } from "../../ctl/secret_notes.ts";
import type { Io } from "../../framework/io.ts";
import { formatNextSteps } from "./next_steps.ts";

const REPLACEMENT_NOTE = "Replacing a node invalidates the cluster secret, unless you supplied your own. " +
  "Running nodes need no action. Start this node before you create another join token";

/** Prints what was written, the locale, how PostgreSQL will be tuned for this machine, and the next steps. */
export async function printInitSummary(
  io: Io,
  node: InitializedNode,
  { isReplacement }: { readonly isReplacement: boolean },
): Promise<void> {
  const { config } = node;
  const sections = [formatWrittenFiles(node)];
  const isFirstNode = node.tokens.length > 0;
  if (isFirstNode && config.postgresql.managed && !config.cluster.adopt) sections.push(formatLocale(node));
  const willBeTuned = config.postgresql.tune && !config.cluster.adopt;
  if (willBeTuned) {
    const { measureMachine } = await import("../../../server/postgres/tuning.ts");
    sections.push(formatTuning(config, await measureMachine(config)));
  }
  sections.push(formatNextSteps(node, io));
  await io.out(sections.join(""));

  // A replacement gets no link to the web UI: it would be signed with the secret that the replacement invalidates.
  if (isReplacement) return await io.out(`\n${REPLACEMENT_NOTE}.\n${CA_NOT_REPLACED}.\n`);
  const { firstLinkLines } = await import("../../../server/web_ui/links.ts");
  await io.out(`\n${await firstLinkLines(config)}`);
}

function formatWrittenFiles({ config, configFile }: InitializedNode): string {
  const identity = `${config.node.name} (ID ${config.node.id}) of ${config.cluster.name}`;
  return `Wrote ${configFile}, secrets and certificates for ${identity}${formatFailureDomain(config)}.\n`;
}

/** Names the node's zone and site, which a replacement may have inherited without the operator's input. */
function formatFailureDomain(config: NodeConfig): string {
  const { zone, site } = config.node;
  const parts: string[] = [];
  if (zone) parts.push(`zone ${zone}`);
  if (site) parts.push(`site ${site}`);
  return parts.length === 0 ? "" : `, in ${parts.join(" of ")}`;
}

function formatLocale({ config, configFile }: InitializedNode): string {
  const { initdbLocale, initdbOptions } = config.postgresql;
  const locale = initdbLocale ?? "C.UTF-8 (or C, if that is unavailable)";
  // Nearly all of the allowed options override a part of the locale.
  const options = initdbOptions.length > 0 ? `, with ${initdbOptions.join(" ")}` : "";
  return `\nThe database will use the locale ${locale}${options}. It determines the sort order, and cannot be ` +
    `changed later.\nFor another, set initdb_locale in [postgresql] of ${configFile} before you start the node.\n`;
}

function formatTuning(config: NodeConfig, machine: MachineResources): string {
  const { parameters, nodesPerMachine } = config.postgresql;
  let resources = describeMachine(machine);
  if (nodesPerMachine > 1) resources += `, as one of ${nodesPerMachine} nodes on this host`;
  return [
    `\nPostgreSQL will be tuned for ${resources}:`,
    ...tuneUnsetParameters(machine, parameters).map((parameter) => `  ${formatTuned(parameter)}`),
    "Values in [postgresql.parameters] take precedence. To tune again later, run pgraft ctl config tune.\n",
  ].join("\n");
}
