import { currentClusterConfig } from "../../ha/config/versions.ts";
import type { Ha } from "../../ha/ha.ts";
import { measureMachine } from "../../ha/postgres/resources.ts";
import { describeMachine, PRELOAD, smallestOf, tuneFor, wasTuned } from "../../ha/postgres/tuning.ts";
import { Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route } from "../../platform/http/route.ts";
import { Question } from "../../platform/question.ts";
import { HEALTH_API } from "../schemas.ts";

/** What an adopted postgresql.conf has set. initdb writes the stock 128 MB there itself. */
const SET_ELSEWHERE = `
select name, pg_catalog.current_setting(name) as value from pg_catalog.pg_settings
where name = any (pg_catalog.string_to_array($1, ' ')) and sourcefile not like '%/pgraft_parameters.conf'
  and setting <> boot_val and (name, setting) <> ('shared_buffers', '16384')`;

export function tuningRoutes(ha: Ha): Route[] {
  const { node } = ha;
  const question = new Question(node, "machine", async (_input: null) => {
    const machine = await measureMachine(node.config, ha.local?.binaries);
    const names = ["max_connections", ...tuneFor(machine, {}).map(({ name }) => name)].join(" ");
    // A server may be down because it lacks the memory.
    const rows = await ha.inspect((query) => query<{ name: string; value: string }>(SET_ELSEWHERE, [names]))
      .catch(() => null);
    return { machine, rows };
  });
  return bindRoutes(HEALTH_API, {
    "GET /v1/tuning": async (_input, call) => {
      const state = (await ha.confirmedFor(call)).state();
      const { version, parameters } = currentClusterConfig(state);
      const { answers, missing } = await question.askEach(node.members().filter(({ kind }) => kind === "data"), null);
      const why = missing[0]?.why ?? (answers.some(({ answer }) => answer.rows) ? null : "No PostgreSQL answers");
      if (why !== null) throw new Problem("conflict", `Every data member must be measured for this. ${why}`);
      const elsewhere = answers.flatMap(({ answer }) => answer.rows ?? []).map(({ name, value }) => [name, value]);
      const altered = Object.assign({}, ...(await ha.settings.altered()).answers.map(({ answer }) => answer));
      const given: Record<string, string> = { ...Object.fromEntries(elsewhere), ...parameters, ...altered };
      const machine = smallestOf(answers.map(({ answer }) => answer.machine));
      return {
        version,
        machine: describeMachine(machine),
        parameters: tuneFor(machine, given).map((one) => ({
          ...one,
          current: given[one.name] ?? null,
          // The proposed libraries include the operator's.
          by_operator: one.name in given && one.name !== PRELOAD &&
            (one.name in altered || !wasTuned(one.name, state.configs)),
        })),
      };
    },
  });
}
