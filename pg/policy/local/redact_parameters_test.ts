import { assertEquals } from "@std/assert";
import { openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { redactParameterValues } from "./redact.ts";

Deno.test("redactParameterValues() removes only parameter values from a server's message", () => {
  const base = {
    version: 1,
    cluster: { synchronousMode: "quorum", maximumLagBytes: 0, failoverTimeoutMs: 5000, kvQuotaBytes: 1 << 26 },
    hba: [],
    author: "",
    comment: "",
    atMs: 0,
  } as const;
  const state = openState({
    configs: [
      { ...base, parameters: { "app.key": "secret", "work_mem": "4MB" } },
      { ...base, version: 2, parameters: { "app.key": "secret two", shared_preload_libraries: "pgaudit" } },
    ],
  });

  assertEquals(redactParameterValues(state, null), null);
  assertEquals(
    redactParameterValues(state, 'invalid value for "app.key": "secret two", not "secret"'),
    'invalid value for "app.key": "…", not "…"',
  );

  // The values of harmless parameters stay readable.
  assertEquals(redactParameterValues(state, "4MB is too much"), "4MB is too much");
  assertEquals(redactParameterValues(state, "could not load pgaudit.so"), "could not load pgaudit.so");
});
