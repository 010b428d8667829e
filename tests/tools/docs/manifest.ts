import { join } from "node:path";
import { runTool } from "../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

export const MANIFEST_FILE = join(REPOSITORY_ROOT, "deploy/kubernetes/pgraft.yaml");

/** The chart for those without Helm. Its job waits for the pods as in an upgrade, since it also serves for those. */
export async function renderManifest(): Promise<string> {
  const values = "--set=existingSecret=db-cluster,users.app.passwordSecret=db-app";
  const text = await runTool(["helm", "template", "db", "deploy/chart", "--is-upgrade", values], {
    cwd: REPOSITORY_ROOT,
  });
  const lines = text.split("\n").filter((line) => !/^(?:# Source:|\s*$)/.test(line));
  return `# "deno task docs manifest" writes this file from deploy/chart. See docs/start/kubernetes.md.\n${
    lines.join("\n")
  }\n`;
}

if (import.meta.main) await Deno.writeTextFile(MANIFEST_FILE, await renderManifest());
