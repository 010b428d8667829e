import { defineSetting } from "./setting_definition.ts";
import { enumSettingType, optionalType, PATH_TYPE } from "./value_types.ts";

/** `[log]`: what this node writes about itself. */
export const LOG_SETTINGS = {
  level: defineSetting({
    key: "level",
    type: enumSettingType(["debug", "info", "warning", "error", "fatal"], {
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
  format: defineSetting({
    key: "format",
    type: enumSettingType(["text", "json"]),
    default: "text",
    help: "The form of log lines",
    aliases: ["log_format"],
  }),
  file: defineSetting({
    key: "file",
    type: optionalType(PATH_TYPE, "standard error"),
    default: "",
    help:
      "The file to append the log to; SIGHUP opens it again after a rotation",
    aliases: ["log_file"],
  }),
  audit: defineSetting({
    key: "audit",
    type: enumSettingType(["control", "all", "off"]),
    default: "control",
    help:
      "Which changing calls are logged: of cluster, nodes and configuration, those of keys and entries as well, or none",
  }),
};
