import { RESTORE_COMMAND } from "./restore.ts";
import { ADOPT_COMMAND, ADOPT_STEP_COMMAND } from "./adopt.ts";
import { PREPARE_CONTAINER_COMMAND } from "./container/command.ts";
import { type CliCommand, type CommandGroup, defineGroup } from "./command.ts";
import { CTL_COMMANDS } from "./ctl/commands.ts";
import { DEMO_COMMAND } from "./demo/demo.ts";
import { GENERAL_COMMANDS } from "./general.ts";
import { IMPORT_COMMAND } from "./import.ts";
import { INIT_COMMAND } from "./init/init.ts";
import { LOCAL_COMMANDS } from "./local_commands.ts";
import { RECOVER_COMMAND } from "./recover.ts";
import { STAND_COMMAND } from "./stand_command.ts";
import { SERVE_COMMAND } from "./serve.ts";
import { ROUTER_COMMAND } from "./router.ts";

/** The table of commands, which parsing, help, completions and tests share. */
export const CLI_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  defineGroup({
    path: "",
    summary: "Keep PostgreSQL highly available: one binary, no other services",
    examples: [
      {
        line: "pgraft demo",
        does: "See a failover on this machine, with nothing installed",
      },
      {
        line: "pgraft serve --config /etc/pgraft/pgraft.conf",
        does: "Run a node",
      },
      { line: "pgraft ctl status", does: "See the cluster" },
      {
        line: "pgraft ctl kv put greeting hello",
        does: "Store a value in the replicated store",
      },
    ],
    options: {},
  }),
  INIT_COMMAND,
  IMPORT_COMMAND,
  ADOPT_COMMAND,
  SERVE_COMMAND,
  ROUTER_COMMAND,
  ...LOCAL_COMMANDS,
  RECOVER_COMMAND,
  RESTORE_COMMAND,
  DEMO_COMMAND,
  STAND_COMMAND,
  ...CTL_COMMANDS,
  PREPARE_CONTAINER_COMMAND,
  ADOPT_STEP_COMMAND,
  ...GENERAL_COMMANDS,
];
