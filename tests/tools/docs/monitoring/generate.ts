import { extname, join } from "node:path";
import { REPOSITORY_ROOT } from "../../../kits/repository.ts";
import { idleNode } from "../../../kits/server/node_kit.ts";
import { ALERT_RULES, selectorsOf } from "./alerts.ts";
import { dashboardJson } from "./dashboard.ts";

const PAGE = "docs/reference/metrics.md";
const MARK = "<!-- deno task docs monitoring writes the rest of this page -->";

const NODE = await idleNode();

/** Lists every metric that a node defines, by name. */
export function definedMetrics(): { name: string; type: string; help: string }[] {
  return NODE.local.metrics.collectors.scrape().toSorted((a, b) => a.name < b.name ? -1 : 1);
}

/** Lists the metrics that a query uses. */
export function metricsOf(expr: string): string[] {
  return selectorsOf(expr).map((selector) => selector.replace(/(_bucket|_count|_sum)?(\{.*)?$/, ""));
}

function rulesYaml(): string {
  const rules = ALERT_RULES.map((rule) => `
      - alert: ${rule.name}
        expr: ${rule.expr}
        for: ${rule.after}
        labels:
          severity: ${rule.severity}
        annotations:
          summary: ${JSON.stringify(`{{ or $labels.node $labels.instance $labels.job "pgraft" }}: ${rule.summary}`)}
          description: ${JSON.stringify(rule.advice)}`);
  return `# pgraft's alerts. See docs/operate/monitoring.md.
# "deno task docs monitoring" writes this file from tests/tools/docs/monitoring/alerts.ts.
groups:
  - name: pgraft
    rules:${rules.join("\n")}\n`;
}

function referenceTables(): string {
  const alerts = ALERT_RULES.map(({ name, severity, after, summary, advice }) =>
    `### ${name}\n\n${summary} (${severity}, ${after === "0s" ? "immediately" : `after ${after}`}).\n\n${advice}\n`
  );
  const metrics = definedMetrics().map(({ name, type, help }) => {
    const links = ALERT_RULES.filter(({ expr }) => metricsOf(expr).includes(name)).map((rule) =>
      `[${rule.name}](#${rule.name.toLowerCase()})`
    );
    return `| \`${name}\` | ${type} | ${help} | ${links.join(", ")} |`;
  });
  return [
    "## Alerts\n",
    ...alerts,
    "## Metrics\n",
    "<!-- deno-fmt-ignore -->",
    "| Metric | Type | Description | Alerts |",
    "| --- | --- | --- | --- |",
    ...metrics,
  ].join("\n");
}

async function formatted(path: string, text: string): Promise<string> {
  const child = new Deno.Command(Deno.execPath(), {
    args: ["fmt", "--ext", extname(path).slice(1), "-"],
    stdin: "piped",
    stdout: "piped",
  }).spawn();
  const [{ success, stdout }] = await Promise.all([child.output(), new Blob([text]).stream().pipeTo(child.stdin)]);
  if (!success) throw new Error(`The text for ${path} cannot be formatted`);
  return new TextDecoder().decode(stdout);
}

/** Generates the monitoring files, as absolute path and text. */
export async function monitoringFiles(): Promise<[string, string][]> {
  const page = await Deno.readTextFile(join(REPOSITORY_ROOT, PAGE));
  const files = {
    "deploy/prometheus/rules.yml": rulesYaml(),
    // A chart can read only its own folder.
    "deploy/chart/rules.yml": rulesYaml(),
    "deploy/grafana/dashboards/pgraft.json": dashboardJson(),
    [PAGE]: `${page.split(MARK)[0]}${MARK}\n\n${referenceTables()}\n`,
  };
  return await Promise.all(
    Object.entries(files).map(async ([path, text]) => [join(REPOSITORY_ROOT, path), await formatted(path, text)]),
  );
}

if (import.meta.main) {
  for (const [path, text] of await monitoringFiles()) {
    await Deno.writeTextFile(path, text);
  }
}
