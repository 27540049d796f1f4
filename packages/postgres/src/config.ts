// A server's settings and access rules, and the files that hold them.

export { parseAutoConf, withAutoConfChanges } from './config/auto-conf.ts';
export { type AccessRulesTarget, checkAccessRules, listAccessRuleProblems } from './config/check-access-rules.ts';
export { readUnsafeCommitDefaults, UNSAFE_COMMIT_DEFAULTS_SQL } from './config/commit-defaults.ts';
export { affectsResults, readCurrentSettings } from './config/current-settings.ts';
export { planFileRepairs } from './config/file-repairs.ts';
export { findMissingLibraries, listLibraryFiles } from './config/libraries.ts';
export { withManagedHbaRules } from './config/managed-hba.ts';
export { readMemberConfiguration, removeSavedConfiguration, saveConfiguration } from './config/member-configuration.ts';
export {
  digestOtherLines,
  findOriginalRules,
  hasIgnoredEdits,
  withAccessBlock,
  withoutAccessBlock,
} from './config/member-hba.ts';
export { parseAccessRules } from './config/parse-access-rules.ts';
export { withNameMaps } from './config/parse-name-maps.ts';
export { readPassfile } from './config/passfile.ts';
export {
  canExclude,
  MAX_PRIVILEGED_ROLES,
  PRIVILEGED_ROLES_SQL,
  type PrivilegedRoles,
} from './config/privileged-roles.ts';
export { computeRecoverySettings, readDefaultHotStandbyLimits } from './config/recovery-settings.ts';
export { rewriteFileAtomically } from './config/rewrite-file.ts';
export {
  computeWalLimits,
  DEFAULT_SETTINGS,
  memberTlsFiles,
  REPLICATION_ROLE,
  renderDefaultsConf,
  type ServerSettings,
  type Upstream,
} from './config/settings.ts';
export { copySettingsFiles, removeSettingLines, replaceApplyDelay } from './config/settings-files.ts';
export { findSettingDeviations } from './config/settings-in-force.ts';
export { type SettingsReport } from './config/settings-report.ts';
export { type ServerSpec, superuserEndpointOfMember } from './config/spec.ts';
export { toSynchronousStandbyNames } from './config/synchronous-names.ts';
export {
  findConfigFileError,
  readLastEditTime,
  readServerConfiguration,
  writeUserConfigFiles,
} from './config/user-config-files.ts';
export { hasLocale, listReloadableSettings, validateSettings } from './config/validate.ts';
