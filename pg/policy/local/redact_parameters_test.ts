// PostgreSQL quotes a parameter value that it rejects. Such a message reaches users who may not read the values.

import { assertEquals } from "@std/assert";
import { openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { redactParameterValues } from "./redact.ts";
import type { ClusterState } from "../../cluster/mod.ts";

/** A cluster whose configuration has had these sets of parameters, oldest first. */
function configuredWith(...versions: Record<string, string>[]): ClusterState {
  const configs = versions.map((parameters, i) => ({
    version: i + 1,
    parameters,
    cluster: { synchronousMode: "quorum", maximumLagBytes: 0, failoverTimeoutMs: 5000, kvQuotaBytes: 1 << 26 },
    hba: [],
    author: "",
    comment: "",
    atMs: 0,
  } as const));
  return openState({ configs });
}

Deno.test("redactParameterValues() removes the values of all versions, even if one contains another", () => {
  const state = configuredWith({ "app.key": "secret" }, { "app.key": "secret two" });

  const message = redactParameterValues(state, 'invalid value for "app.key": "secret two", not "secret"');

  assertEquals(message, 'invalid value for "app.key": "…", not "…"');
});

Deno.test("redactParameterValues() keeps a value that is too short to be a secret", () => {
  // Values are removed from six characters on. A shorter one could match part of any word.
  const state = configuredWith({ work_mem: "4MB" });

  assertEquals(redactParameterValues(state, "4MB is too much"), "4MB is too much");
});

Deno.test("redactParameterValues() keeps the name of a preloaded library", () => {
  // It is no secret, and tells the operator which package to install.
  const state = configuredWith({ shared_preload_libraries: "pgaudit" });

  assertEquals(redactParameterValues(state, "could not load pgaudit.so"), "could not load pgaudit.so");
});

Deno.test("redactParameterValues() returns null if there is no message", () => {
  assertEquals(redactParameterValues(configuredWith({ "app.key": "secret" }), null), null);
});
