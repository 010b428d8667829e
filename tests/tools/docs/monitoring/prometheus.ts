import { join } from "node:path";
import { allocatePorts } from "../../../kits/base/ports.ts";
import { startProcess, until, UNTIL_TIMEOUT_MS } from "../../../kits/nodes/mod.ts";
import { REPOSITORY_ROOT } from "../../../kits/repository.ts";

/** One series of a query's result. */
export interface QueriedSeries {
  readonly metric: Readonly<Record<string, string>>;
}

/** A running Prometheus. */
export interface TestPrometheus extends AsyncDisposable {
  /** Waits until a query has a result. */
  shows(query: string, timeoutMs?: number): Promise<QueriedSeries[]>;
  /** Waits until every rule was evaluated without an error, and returns their names. */
  healthyRules(): Promise<string[]>;
}

/** Starts Prometheus with the files of `deploy`, but other addresses, shorter intervals, and alerts that fire at once. */
export async function startPrometheus(
  directory: string,
  targets: readonly string[],
  caFile: string,
): Promise<TestPrometheus> {
  await Deno.mkdir(directory);
  await Deno.copyFile(caFile, join(directory, "ca.crt"));
  for (const name of ["prometheus.yml", "rules.yml"]) {
    const text = await Deno.readTextFile(join(REPOSITORY_ROOT, "deploy/prometheus", name));
    await Deno.writeTextFile(
      join(directory, name),
      text.replaceAll(/pg(\d):8008/g, (all, id) => targets[id - 1] ?? all).replaceAll(
        /_interval: \w+/g,
        "_interval: 2s",
      ).replaceAll(/ for: \w+$/gm, " for: 0s"),
    );
  }
  const address = `127.0.0.1:${allocatePorts(1)[0]}`;
  const process = startProcess({
    name: "prometheus",
    command: "prometheus",
    args: [
      `--config.file=${directory}/prometheus.yml`,
      `--storage.tsdb.path=${directory}/data`,
      `--web.listen-address=${address}`,
    ],
  });
  const abortIf = (): Error | null => process.status() && new Error(process.output());

  async function get<T>(path: string): Promise<T> {
    const response = await fetch(`http://${address}/api/v1/${path}`);
    if (!response.ok) throw new Error(await response.text());
    return (await response.json()).data;
  }

  return {
    shows: (query, timeoutMs = UNTIL_TIMEOUT_MS) =>
      until(async () => {
        const { result } = await get<{ result: QueriedSeries[] }>(`query?${new URLSearchParams({ query })}`);
        return result.length > 0 ? result : null;
      }, { what: `Prometheus shows ${query}`, timeoutMs, abortIf }),
    healthyRules: () =>
      until(async () => {
        const { groups } = await get<{ groups: { rules: { name: string; health: string }[] }[] }>("rules");
        const rules = groups.flatMap((group) => group.rules);
        const bad = rules.find(({ health }) => health !== "ok");
        if (bad) throw new Error(JSON.stringify(bad));
        return rules.map(({ name }) => name);
      }, { what: "all rules are evaluated", abortIf }),
    [Symbol.asyncDispose]: () => process[Symbol.asyncDispose](),
  };
}
