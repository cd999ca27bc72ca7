/** The icon of the dashboard and the website, as a data URL. */
export const LOGO_DATA_URL: string = `data:image/svg+xml,${encodeURIComponent(
  '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 20 20" fill="none" stroke="#25788c" stroke-width="2.6" stroke-linecap="round"><path d="M2 6.5c3.5 0 5 7 8 7s4.5-7 8-7M2 13.5c3.5 0 5-7 8-7s4.5 7 8 7"/></svg>',
)}`
