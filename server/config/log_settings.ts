import { setting } from "./setting_definition.ts";
import { optionalType, PATH_TYPE, wordType } from "./value_types.ts";

/** `[log]`: what this node writes about itself. */
export const LOG_SETTINGS = {
  level: setting({
    key: "level",
    type: wordType(["debug", "info", "warning", "error", "fatal"], {
      "0": "debug",
      "1": "info",
      "2": "warning",
      "3": "error",
      notice: "info",
      warn: "warning",
    }),
    default: "info",
    help: "The least severe messages that are logged",
    aliases: ["log_level", "raft_log_level", "pgraft.log_level"],
  }),
  format: setting({
    key: "format",
    type: wordType(["text", "json"]),
    default: "text",
    help: "The form of log lines",
    aliases: ["log_format"],
  }),
  file: setting({
    key: "file",
    type: optionalType(PATH_TYPE, "standard error"),
    default: "",
    help:
      "The file to append the log to; SIGHUP opens it again after a rotation",
    aliases: ["log_file"],
  }),
  audit: setting({
    key: "audit",
    type: wordType(["control", "all", "off"]),
    default: "control",
    help:
      "Which changing calls are logged: of cluster, nodes and configuration, those of keys and entries as well, or none",
  }),
};
