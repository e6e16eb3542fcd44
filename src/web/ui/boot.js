// Starts the UI, again if a file did not arrive: Chromium ends all requests when a network interface changes, which each start
// of a container does.

import('./main.js').catch((error) => {
  console.warn(error);
  setTimeout(() => location.reload(), 500);
});
