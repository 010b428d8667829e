import { assertEquals } from "@std/assert";
import { countWords } from "./words.ts";

Deno.test("countWords() leaves out only the borders of tables", () => {
  const page = "# Two words\n\n| a   | b c |\n| --- | ---: |\n\n```sh\nls --all\n```\n";
  assertEquals(countWords(page), { all: 18, withoutBorders: 10 });
});
