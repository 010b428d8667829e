/**
 * Tests the generated Prometheus alert rules and Grafana dashboard.
 *
 * A finding is a problem that one of pgraft's health rules reports, and its code is a label of a metric. Each of
 * `ALERT_CASES` has series on which an alert `fires`, and small changes to them with which it must stay `quiet`.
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

Deno.test("the rules, dashboard and reference are current (deno task docs monitoring writes them)", async () => {
  for (const [path, text] of await monitoringFiles()) {
    assertEquals(await Deno.readTextFile(path), text, path);
  }
});

Deno.test("alerts and panels use only metrics that a node defines", () => {
  const known = new Set(definedMetrics().map(({ name }) => name));
  const used = [...ALERT_RULES, ...Object.values(DASHBOARD_ROWS).flat()].flatMap(({ expr }) => metricsOf(expr));

  assertEquals(used.filter((name) => !known.has(name)), []);
});

function readHealthRules(): string {
  const folder = "server/health/rules/status";
  const statusRules = [...Deno.readDirSync(join(REPOSITORY_ROOT, folder))].map(({ name }) => `${folder}/${name}`);
  const paths = [...statusRules, "pg/backup/archive/health.ts"];
  return paths.map((path) => Deno.readTextFileSync(join(REPOSITORY_ROOT, path))).join("");
}

Deno.test("alerts refer only to finding codes that a health rule produces", () => {
  const source = readHealthRules();
  const codes = ALERT_RULES.flatMap(({ expr }) => findingCodesOf(expr));

  assertEquals(codes.filter((code) => !source.includes(`"${code}"`)), []);
});

Deno.test("every alert has a test case", () => {
  const alerts = new Set(ALERT_RULES.map(({ name }) => name));
  const tested = new Set(ALERT_CASES.map(({ alert }) => alert));

  assertEquals(tested, alerts);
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

/** One cluster's series, and how many alerts of a name they must fire. Its Prometheus job identifies the cluster. */
interface Scenario {
  readonly alert: string;
  readonly job: string;
  readonly series: CaseSeries;
  readonly firing: number;
}

const SCENARIOS: readonly Scenario[] = ALERT_CASES.flatMap(({ alert, fires, quiet }, index) => [
  { alert, job: `pgraft_${index}_0`, series: fires, firing: 1 },
  ...quiet.map((change, variant) => ({
    alert,
    job: `pgraft_${index}_${variant + 1}`,
    series: { ...fires, ...change },
    firing: 0,
  })),
]);

/** A promtool test of scenarios that share one database, which also shows that the rules keep clusters apart. */
function promtoolTest(scenarios: readonly Scenario[]): object {
  return {
    interval: "1m",
    input_series: scenarios.flatMap(({ job, series }) => inputSeries(job, series)),
    promql_expr_test: scenarios.map(({ alert, job, firing }) => ({
      // The empty alternative also matches an alert without a job.
      expr: `count(ALERTS{alertname="${alert}",alertstate="firing",job=~"${job}|"}) or vector(0)`,
      eval_time: `${CASE_MINUTES}m`,
      exp_samples: [{ labels: "{}", value: firing }],
    })),
  };
}

/** Runs tests against the shipped rules, and throws if one fails. */
async function runPromtool(tests: readonly object[]): Promise<void> {
  const suite = {
    rule_files: [join(REPOSITORY_ROOT, "deploy/prometheus/rules.yml")],
    evaluation_interval: "5m",
    tests,
  };
  const directory = await Deno.makeTempDir();
  try {
    await Deno.writeTextFile(join(directory, "suite"), JSON.stringify(suite));
    await outputOfScript(`cd '${directory}'; TMPDIR=$PWD promtool test rules suite`);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
}

const NEEDS_PROMTOOL = { ignore: !hasPrometheus() };

Deno.test("the monitoring guide's check of the rules passes (needs promtool)", NEEDS_PROMTOOL, async () => {
  // This runs the page's code block named "check", and throws if it fails.
  await outputOfScript(docBlock("docs/operate/monitoring.md#check"));
});

Deno.test("each alert fires on its condition, and not on a near miss (needs promtool)", NEEDS_PROMTOOL, async () => {
  // PgraftNotScraped considers all jobs, so each of its scenarios needs its own database.
  const databases = Map.groupBy(SCENARIOS, ({ alert, job }) => alert === "PgraftNotScraped" ? job : "shared");

  await runPromtool([...databases.values()].map(promtoolTest));
});
