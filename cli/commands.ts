import { ADOPT_COMMAND, ADOPT_STEP_COMMAND } from "./adopt.ts";
import { type CliCommand, type CommandGroup, defineGroup } from "./command.ts";
import { PREPARE_CONTAINER_COMMAND } from "./container/command.ts";
import { CTL_COMMANDS } from "./ctl/commands.ts";
import { DEMO_COMMAND } from "./demo/demo.ts";
import { GENERAL_COMMANDS } from "./general.ts";
import { INIT_COMMAND } from "./init.ts";
import {
  IMPORT_COMMAND,
  LOCAL_COMMANDS,
  RECOVER_COMMAND,
} from "./local_commands.ts";
import { RESTORE_COMMAND } from "./restore.ts";
import { ROUTER_COMMAND, SERVE_COMMAND } from "./serve.ts";
import { STAND_COMMAND } from "./stand/command.ts";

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
