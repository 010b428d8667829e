/**
 * Builds what standalone routers send to the nodes, and what the status shows of them.
 *
 * @module
 */
import type { RouterPoll } from "../../../server/router/schemas.ts";
import type { SelfTestJson } from "../../../server/router/self_test/schemas.ts";
import type { RoutersJson, StandaloneRouterJson } from "../../../server/status/router_schemas.ts";

export const PASSING: SelfTestJson = {
  state: "passing",
  error: null,
  is_full: false,
  age_ms: 2000,
  failing_ms: 0,
  outages: 0,
};

/** A result in the given state, with an error if that state has one. */
export function selfTestIn(state: SelfTestJson["state"]): SelfTestJson {
  const hasFailed = state === "failing" || state === "intermittent";
  return { ...PASSING, state, error: hasFailed ? "could not connect to the primary: connection timed out" : null };
}

/** The poll of a healthy router, which is answered at once and delays no planned stop. */
export function routerPoll(fields: Partial<RouterPoll> = {}): RouterPoll {
  return {
    router: "first",
    levels: { min: 1, max: 1000 },
    sequence: 1,
    version: "",
    confirm: false,
    follows: false,
    report: { stop: null, stage: "held", patienceMs: 0 },
    release: "0.10.0",
    sessions: 1,
    selfTest: PASSING,
    answers: [],
    ...fields,
  };
}

/** A router in the status, with the token `web` unless another is given. */
export function routerIn(
  state: StandaloneRouterJson["self_test"]["state"],
  fields: Partial<StandaloneRouterJson> = {},
): StandaloneRouterJson {
  const { error, age_ms } = state === "unknown" ? { error: null, age_ms: null } : selfTestIn(state);
  return {
    id: "0123abcd",
    token: "web",
    address: "10.0.0.9",
    lost_ms: null,
    version: "0.10.0",
    sessions: 3,
    self_test: { state, error, age_ms },
    certificate_expires_at_ms: null,
    ...fields,
  };
}

/** The status of a cluster with these standalone routers. */
export function routersWith(...standalone: StandaloneRouterJson[]): RoutersJson {
  const inContact = Map.groupBy(standalone.filter(({ lost_ms }) => lost_ms === null), ({ token }) => token);
  const tokens = [...inContact].map(([name, routers]) => ({
    name,
    routers: routers.length,
    unlisted: 0,
    sessions: routers.reduce((sum, { sessions }) => sum + (sessions ?? 0), 0),
  }));
  return { nodes: [], standalone, tokens };
}
