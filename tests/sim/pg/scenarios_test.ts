import { runScenario, SCENARIOS } from "./scenarios.ts";

for (const scenario of SCENARIOS) {
  Deno.test(scenario.name, () => {
    runScenario(scenario);
  });
}
