/** Messages about cluster settings, parameters and HBA rules. */
export const SETTINGS = {
  nothingToAdopt: /No ALTER SYSTEM settings found/,
  officeRuleInvalid: /"office" is invalid: invalid CIDR mask/,
  overridden: /code=parameter_change_reverted/,
  parameterSuggestion: /did you mean work_mem/,
};
