import { assert, assertEquals } from "@std/assert";
import { formatArgument, splitArguments } from "./arguments.ts";

/** Splits a command line on which only -a and --a take a value, and writes each flag with a value as `flag=value`. */
function split(...args: string[]): string[] {
  return splitArguments(args, (flag) => flag === "-a" || flag === "--a").map(formatArgument);
}

Deno.test("splitArguments() takes everything after the first equals sign as the value", () => {
  assertEquals(split("--a=b=c", "d"), ["--a=b=c", "d"]);
  assertEquals(split("--a=", "d"), ["--a=", "d"]);
});

Deno.test("splitArguments() takes the next argument as the value, even if it is empty or a single hyphen", () => {
  assertEquals(split("--a", "b", "c"), ["--a=b", "c"]);
  assertEquals(split("--a", "", "b"), ["--a=", "b"]);
  assertEquals(split("--a", "-", "--", "007"), ["--a=-", "--", "007"]);
});

Deno.test("splitArguments() leaves a flag without its value if none follows", () => {
  assertEquals(split("--a"), ["--a"]);
  assertEquals(split("--a", "--b"), ["--a", "--b"]);
  assertEquals(split("--a", "--", "b"), ["--a", "--", "b"]);
});

Deno.test("splitArguments() leaves the arguments after a flag that takes no value unchanged", () => {
  assertEquals(split("--b", "true", "1e3"), ["--b", "true", "1e3"]);
});

Deno.test("splitArguments() reads a hyphen after a short flag as its value", () => {
  assertEquals(split("-b-", "-b"), ["-b=-", "-b"]);
});

Deno.test("splitArguments() splits a group of short flags, the last of which may have a value", () => {
  assertEquals(split("-bax=1"), ["-b", "-a=x=1"]);
  assertEquals(split("-ba", "y", "-a=z"), ["-b", "-a=y", "-a=z"]);
});

Deno.test("splitArguments() keeps every line of a value, however it is attached to its flag", () => {
  const takesValue = (flag: string): boolean => flag !== "-q";

  for (const value of ["delete from t\nwhere id = 1", "\nselect 1", "a\r\nb", "a\u2028b"]) {
    for (const args of [[`-c${value}`], [`-c=${value}`], ["-c", value], [`-qc${value}`], [`--command=${value}`]]) {
      const last = splitArguments(args, takesValue).at(-1);

      assert(last?.flag);
      assertEquals(last.value, value);
    }
  }
});

Deno.test("splitArguments() does not take an argument that starts with hyphens as a value", () => {
  const parsed = splitArguments(["-c", "---x"], () => true);

  assertEquals(parsed, [{ flag: "-c", value: null }, { flag: "---x", value: null }]);
});
