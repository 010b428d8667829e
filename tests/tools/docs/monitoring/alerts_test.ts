/**
 * Tests the generated Prometheus alert rules and Grafana dashboard.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { docBlock } from "../../../kits/docs/mod.ts";
import { REPOSITORY_ROOT } from "../../../kits/repository.ts";
import { ALERT_CASES, CASE_MINUTES, type CaseSeries } from "./alert_cases.ts";
import { ALERT_RULES, findingCodesOf } from "./alerts.ts";
import { definedMetrics, metricsOf, monitoringFiles } from "./generate.ts";
import { DASHBOARD_ROWS } from "./panels.ts";
import { hasPrometheus, outputOfScript } from "./programs.ts";

Deno.test("the rules, the dashboard and their reference are current (deno task docs monitoring writes them)", async () => {
  for (const [path, text] of await monitoringFiles()) {
    assertEquals(await Deno.readTextFile(path), text, path);
  }
});

Deno.test("alerts and panels use only metrics that a node defines", () => {
  const known = new Set(definedMetrics().map(({ name }) => name));
  const used = [...ALERT_RULES, ...Object.values(DASHBOARD_ROWS).flat()].flatMap(({ expr }) => metricsOf(expr));

  assertEquals(used.filter((name) => !known.has(name)), []);
});

Deno.test("alerts refer only to finding codes that a health rule produces", () => {
  const read = (path: string): string => Deno.readTextFileSync(join(REPOSITORY_ROOT, path));
  const folder = "server/health/rules/status";
  const rules = [...Deno.readDirSync(join(REPOSITORY_ROOT, folder))].map(({ name }) => `${folder}/${name}`);
  const source = [...rules, "pg/backup/archive/health.ts"].map(read).join("");
  const codes = ALERT_RULES.flatMap(({ expr }) => findingCodesOf(expr));

  assertEquals(codes.filter((code) => !source.includes(`"${code}"`)), []);
});

Deno.test("every alert has a test case", () => {
  assertEquals(new Set(ALERT_CASES.map(({ alert }) => alert)), new Set(ALERT_RULES.map(({ name }) => name)));
});

/** Converts a case's series to promtool's notation, in which "5+0x60" repeats the value 5 for 60 more steps. */
function inputSeries(job: string, series: CaseSeries): object[] {
  return Object.entries(series).map(([selector, values]) => {
    const [name, labels = ""] = selector.split(/[{}]/);
    const instance = labels.includes("instance=") ? "" : 'instance="a",';
    const runs = typeof values === "number" ? `${values}+0x` : values;
    return { series: `${name}{job="${job}",${instance}${labels}}`, values: `${runs}${CASE_MINUTES}` };
  });
}

/** Each case is a cluster of its own in one database, which also shows that the rules keep clusters apart. */
function promtoolTests(): object[] {
  const cases = ALERT_CASES.flatMap(({ alert, fires, quiet }, index) =>
    // Variant 0 must fire. Each of the others changes it so that it must not.
    [{}, ...quiet].map((change, variant) => ({
      alert,
      job: `pgraft_${index}_${variant}`,
      series: { ...fires, ...change },
      value: variant === 0 ? 1 : 0,
    }))
  );
  // PgraftNotScraped considers all jobs, so each of its cases needs its own database.
  const groups = Map.groupBy(cases, ({ alert, job }) => alert === "PgraftNotScraped" ? job : "");
  return [...groups.values()].map((group) => ({
    interval: "1m",
    input_series: group.flatMap(({ job, series }) => inputSeries(job, series)),
    promql_expr_test: group.map(({ alert, job, value }) => ({
      expr: `count(ALERTS{alertname="${alert}",alertstate="firing",job=~"${job}|"}) or vector(0)`,
      eval_time: `${CASE_MINUTES}m`,
      exp_samples: [{ labels: "{}", value }],
    })),
  }));
}

Deno.test({
  name: "each alert fires on its condition, and not on a near miss (needs promtool)",
  ignore: !hasPrometheus(),
  async fn(): Promise<void> {
    await outputOfScript(docBlock("docs/operate/monitoring.md#check"));
    const directory = await Deno.makeTempDir();
    try {
      const suite = {
        rule_files: [join(REPOSITORY_ROOT, "deploy/prometheus/rules.yml")],
        evaluation_interval: "5m",
        tests: promtoolTests(),
      };
      await Deno.writeTextFile(join(directory, "suite"), JSON.stringify(suite));
      await outputOfScript(`cd '${directory}'; TMPDIR=$PWD promtool test rules suite`);
    } finally {
      await Deno.remove(directory, { recursive: true });
    }
  },
});
