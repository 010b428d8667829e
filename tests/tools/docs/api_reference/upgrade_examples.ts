import type { UpgradeJson } from "../../../../server/upgrade/schemas.ts";
import type { ApiExample } from "./markdown.ts";

const AT_MS = 1_800_000_000_000;
const BEGUN: UpgradeJson = {
  number: 1,
  stage: "preparing",
  from: 17,
  to: 18,
  dry_run: false,
  author: "admin",
  rehearsal_ms: null,
  expected_pause_ms: null,
  pause_ms: null,
  rollback_node_id: null,
  analyzed: false,
  analyzing: false,
  notes: [],
  steps: [{
    stage: "preparing",
    text: "Checking the new binaries on each node and running a trial upgrade on the primary",
    at_ms: AT_MS,
  }],
};

function endedBy(stage: UpgradeJson["stage"], text: string): UpgradeJson {
  return { ...BEGUN, stage, steps: [...BEGUN.steps, { stage, text, at_ms: AT_MS + 60_000 }] };
}

function example(path: string, body: object | null, response: object): ApiExample {
  return {
    method: body ? "POST" : "GET",
    path,
    body: body && JSON.stringify(body),
    response: JSON.stringify(response),
  };
}

/** Written by hand, because these routes need a second major version. A test checks them against the schemas. */
export const UPGRADE_EXAMPLES: readonly ApiExample[] = [
  example("/v1/upgrade", { to: "18", keep_old: true }, { upgrade: BEGUN }),
  example("/v1/upgrade", null, { upgrade: BEGUN }),
  example("/v1/upgrade/level", { dry_run: true }, { from: 1, to: 2 }),
  example("/v1/upgrade/cancel", {}, { upgrade: endedBy("failed", "An operator canceled the upgrade") }),
  example("/v1/upgrade/rollback", { dry_run: true }, { since_ms: AT_MS + 30_000, commits: 12 }),
  example(
    "/v1/upgrade/finish",
    {},
    {
      upgrade: {
        ...endedBy("finished", "Removing the old version's files from all nodes"),
        rehearsal_ms: 5000,
        expected_pause_ms: 7500,
        pause_ms: 7000,
        analyzed: true,
      },
    },
  ),
];
