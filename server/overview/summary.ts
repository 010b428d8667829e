import type { ClusterJson, OverviewJson, TroubleJson } from "../schemas/mod.ts";

const NUMBER_WORDS = ["No", "One", "Two", "Three"];

function spareSentence(spare: number, isReplaceable: boolean): string {
  if (spare === 0) return "No further node may fail.";
  if (!isReplaceable) return "The primary must not fail.";
  const nodes = spare === 1 ? "node" : "nodes";
  return `${NUMBER_WORDS[spare] ?? spare} more ${nodes} may fail.`;
}

/** Says in one sentence whether clients can write, and what is worst. */
export function summarizeCluster(
  { service, backup, sync, members }: ClusterJson,
  troubles: readonly Pick<TroubleJson, "kind" | "severity" | "title">[],
): OverviewJson["summary"] {
  const [restorable = "", tested] = backup?.text.split(", ") ?? [];
  const backups = backup ? `${backup.text}.` : "No backups are set up.";
  if (service && !service.writable) {
    return { level: "down", text: `${service.text}.`, detail: backups };
  }
  if (!service && members.some(({ kind }) => kind === "data")) {
    return { level: "down", text: "There is no database yet.", detail: "" };
  }
  const worst = troubles.find(({ severity }) => severity !== "notice");
  const start = service ? "Writable" : "The key-value store is writable";
  const spare = !service
    ? "No member has PostgreSQL."
    : sync?.mode === "off"
    ? "A failover may lose commits."
    : spareSentence(
      service.spare_nodes,
      !troubles.some(({ kind }) => kind === "paused" || kind === "candidates"),
    );
  if (worst) {
    const text = `${start}, but ${worst.title}.`;
    return { level: "warning", text, detail: `${spare} ${backups}` };
  }
  return {
    level: "ok",
    text: `${start}. ${spare}${backup ? ` ${restorable}.` : ""}`,
    detail: backup ? `Backups: ${tested}.` : backups,
  };
}
