// Keeps the operator's API token in the tab's session storage.

const STORAGE_KEY = 'understudy.token';

/**
 * Returns the stored token, which is kept until the tab is closed. Returns null if there is no token; the dashboard is
 * then read-only.
 */
export function loadToken(): string | null {
  return sessionStorage.getItem(STORAGE_KEY);
}

export function storeToken(token: string | null): void {
  if (token === null) sessionStorage.removeItem(STORAGE_KEY);
  else sessionStorage.setItem(STORAGE_KEY, token);
}

/**
 * Removes the token from the URL fragment (`#token=…`), so that the token does not appear in the address
 * bar, the browser history or a copied link. Returns the token, or null if the URL has none.
 */
export function takeTokenFromUrl(): string | null {
  const token = new URLSearchParams(location.hash.slice(1)).get('token');
  if (token === null || token === '') return null;
  history.replaceState(null, '', location.pathname + location.search);
  return token;
}
