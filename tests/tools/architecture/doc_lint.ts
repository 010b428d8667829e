/**
 * Runs `deno doc --lint` on the Raft library. Every declaration needs a doc comment, but a self-explanatory member
 * does not.
 *
 * @module
 */

/** A missing comment on an indented line. */
const UNDOCUMENTED_MEMBER = /^error\[missing-jsdoc\].*\n.*\n.*\n\s*\d+ \| {2,}/;

const { success, stderr } = await new Deno.Command(Deno.execPath(), {
  args: ["doc", "--lint", "raft/mod.ts"],
  env: { NO_COLOR: "1" },
  stdout: "null",
}).output();
const output = new TextDecoder().decode(stderr);
const findings = output.split(/^(?=error)/m).filter((text) => text.startsWith("error["));
const problems = findings.filter((text) => !UNDOCUMENTED_MEMBER.test(text));
// Another count means another kind of failure, or a changed output format.
if (!success && !output.includes(`Found ${findings.length} documentation`)) {
  problems.push(output);
}
if (problems.length > 0) {
  throw new Error(`The Raft library is not fully documented:\n${problems.join("")}`);
}
