/**
 * Formats the result of a dry run for the operator.
 *
 * @module
 */
import type { AdoptionDraft } from "./plan.ts";

/** Describes a draft, without its blockers. */
export function formatDraft({ plan, nodes, differences, ports, unroutable }: AdoptionDraft): string[] {
  const lines = ["Nodes:"];
  for (const [index, { member, config: { settings } }] of nodes.entries()) {
    const role = index === 0 ? "primary" : "standby";
    const data = plan.source === "remote"
      ? "will be cloned from the source server"
      : `data directory ${settings["postgresql.data_dir"]}`;
    lines.push(`  node ${settings["node.id"]}: ${member.name} (${member.host}), ${role}, ${data}`);
  }

  lines.push("Changes after adoption:");
  for (const { name, before, after } of differences) {
    lines.push(`  ${name}: ${before || "(none)"} -> ${after || "(none)"}`);
  }

  lines.push(`Ports that will be opened: ${ports.join(", ")}`);
  for (const { name, commands } of unroutable) {
    lines.push(
      `The routers will reject clients that match pg_hba rule ${name}. To allow them after the adoption:`,
      `  ${commands.join(" && ") || "see docs/operate/router.md"}`,
    );
  }

  const notes = new Set(nodes.flatMap(({ config }) => config.notes));
  if (notes.size > 0) lines.push("Not migrated:");
  for (const note of notes) lines.push(`  ${note}`);
  return lines;
}
