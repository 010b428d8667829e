/** Output of the command line that varies between runs, or that tests search, count or expect to be absent. */
export const COMMAND_LINE = {
  // Help and usage errors.
  usageHeading: "Usage:",
  /** Captures the suggested command or option. */
  suggestion: /did you mean (.*)/,
  outcomeUnknown: /it is not known whether the change was applied/,
};
