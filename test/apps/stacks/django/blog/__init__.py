# The application that the admin site manages.
