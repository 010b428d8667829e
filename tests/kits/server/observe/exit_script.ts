/**
 * A test script: logs many lines, then exits as its argument says. The test checks which lines were written.
 *
 * @module
 */
import { logger } from "../../../../server/platform/observe/logger.ts";
import { configureLogging } from "../../../../server/platform/observe/logging.ts";

if (import.meta.main) {
  const logging = configureLogging({ level: "info", format: "json", node: { id: 1, name: "node1" } });
  const log = logger("exit");
  for (let line = 0; line < 2000; line++) log.info("line_written", "A line", { line });
  const [how] = Deno.args;
  if (how === "exit") Deno.exit(7);
  if (how === "dispose") await logging.dispose();
}
