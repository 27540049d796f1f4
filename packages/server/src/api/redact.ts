// Removes the password from connection URLs before they are shown.

/** Returns the URL without its password. Text that is not a URL is returned unchanged. */
export function removeUrlPassword(url: string): string {
  if (!URL.canParse(url)) return url;
  const parsed = new URL(url);
  if (parsed.password === '') return url;
  parsed.password = '';
  return parsed.href;
}
