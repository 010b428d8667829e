import { assertEquals, assertThrows } from "@std/assert";
import { parseWanted, settingsToSend } from "./apply_file.ts";

const APPLIED = "pgraft_apply.parameters";
const CONFIG = {
  cluster: { synchronous_mode: "strict", "router.max_lag": "4MB" },
  parameters: { work_mem: "8MB", jit: "off", [APPLIED]: "router.max_lag synchronous_mode work_mem" },
  hba: [{ name: "office", rule: "host all all all reject" }],
};

for (
  const [promise, file, sent] of [
    ["what a file leaves out stays", "{}", {}],
    ["a parameter that leaves the file is reset, and an operator's stays", "parameters: {}", {
      "router.max_lag": null,
      work_mem: null,
      [APPLIED]: null,
    }],
    ["names are remembered in lower case", "parameters: { TimeZone: UTC, work_mem: 64 }", {
      "router.max_lag": null,
      work_mem: "64",
      timezone: "UTC",
      [APPLIED]: "timezone work_mem",
    }],
    ["the rules replace all others", "hba: [a, b]", {
      "hba.office": null,
      "hba.applied_1": "a",
      "hba.applied_2": "b",
      hba_order: "applied_1,applied_2",
    }],
  ] as const
) {
  Deno.test(`ctl apply: ${promise}`, () =>
    assertEquals<unknown>(Object.fromEntries(settingsToSend(CONFIG, parseWanted(file))), sent));
}

for (
  const file of [
    "",
    "a: [",
    "member: [a]",
    "members: []",
    "hba: []",
    "users: { a: { password: b } }",
    "parameters: { a: [1] }",
  ]
) {
  Deno.test(`ctl apply refuses the file "${file}"`, () =>
    void assertThrows(() => parseWanted(file), Error, "The file is"));
}
