import { assertEquals } from "@std/assert";
import { formatArgument, splitArguments } from "./arguments.ts";

Deno.test("splitArguments() pairs flags with their values, and leaves other arguments unchanged", () => {
  // Only -a and --a take a value. The expected arguments are written as `flag=value`.
  const table = [
    ["--a=b=c d", ["--a=b=c", "d"]],
    ["--a= d", ["--a=", "d"]],
    ["--a b c", ["--a=b", "c"]],
    ["--a --b", ["--a", "--b"]],
    ["--a", ["--a"]],
    ["--a - -- 007", ["--a=-", "--", "007"]],
    ["--a -- b", ["--a", "--", "b"]],
    ["--a  b", ["--a=", "b"]],
    ["-b- -b", ["-b=-", "-b"]],
    ["--b true 1e3", ["--b", "true", "1e3"]],
    ["-bax=1 -ba y -a=z", ["-b", "-a=x=1", "-b", "-a=y", "-a=z"]],
  ] as const;
  for (const [line, expected] of table) {
    const parsed = splitArguments(line.split(" "), (flag) => flag.endsWith("a"));
    assertEquals(parsed.map(formatArgument), [...expected], line);
  }
});

Deno.test("splitArguments() keeps every line of a value, however it is attached to its flag", () => {
  for (const value of ["delete from t\nwhere id = 1", "\nselect 1", "a\r\nb", "a\u2028b"]) {
    const spellings = [[`-c${value}`], [`-c=${value}`], ["-c", value], [`-qc${value}`], [`--command=${value}`]];

    const values = spellings.map((args) => splitArguments(args, (flag) => flag !== "-q").at(-1))
      .map((argument) => argument?.flag && argument.value);

    assertEquals(values, spellings.map(() => value));
  }
});

Deno.test("splitArguments() does not take an argument that starts with hyphens as a value", () => {
  const parsed = splitArguments(["-c", "---x"], () => true);

  assertEquals(parsed, [{ flag: "-c", value: null }, { flag: "---x", value: null }]);
});
