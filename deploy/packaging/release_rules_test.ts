// Tests what a release requires. The "gate" is the full test suite, and the "soak" a long-running test. "Stand-ins" are
// local replacements for packages of @std.

import { assertEquals } from "@std/assert";
import { releaseBlockers, releaseNotes, type ReleaseSource } from "./release_rules.ts";

const READY: ReleaseSource = {
  version: "1.2.0",
  changelog: "## [Unreleased]\n\n## [1.2.0] - 2027-01-05\n\n### Added\n\n- b\n\n## [1.1.0]\n\n- a\n",
  tags: ["v1.2.0"],
  isClean: true,
  hasStandIns: false,
  hasPassedGate: true,
  hasPassedSoak: true,
};

Deno.test("the notes of a release are its own section of the changelog", () => {
  assertEquals(releaseNotes(READY), "### Added\n\n- b");
});

Deno.test("nothing blocks a release that meets all requirements", () => {
  assertEquals(releaseBlockers(READY), []);
});

Deno.test("a release must have passed the gate", () => {
  assertEquals(releaseBlockers({ ...READY, hasPassedGate: false }), ["Pass every job of the gate: deno task gate"]);
});

Deno.test("a minor release must have passed the soak", () => {
  assertEquals(releaseBlockers({ ...READY, hasPassedSoak: false }), ["Pass every job of the soak: deno task soak"]);
});

Deno.test("a patch release needs no soak", () => {
  const patch = { ...READY, version: "1.2.1", tags: ["v1.2.1"], changelog: "## [1.2.1]\n\n- a\n" };

  assertEquals(releaseBlockers({ ...patch, hasPassedSoak: false }), []);
});

Deno.test("a release must have its own section in the changelog", () => {
  const changelog = "## [1.2.0-rc.1]\n\n- a\n";

  assertEquals(releaseBlockers({ ...READY, changelog }), ["Add the section [1.2.0] to CHANGELOG.md"]);
});

Deno.test("a release must have no uncommitted changes", () => {
  assertEquals(releaseBlockers({ ...READY, isClean: false }), ["Commit all changes"]);
});

Deno.test("a release must be tagged with its version", () => {
  assertEquals(releaseBlockers({ ...READY, tags: ["v1.1.0"] }), ["Tag the commit as v1.2.0"]);
});

Deno.test("a release must not contain stand-ins", () => {
  assertEquals(releaseBlockers({ ...READY, hasStandIns: true }), ["Replace the stand-ins for @std: deno task jsr"]);
});
