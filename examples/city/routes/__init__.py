"""The portal's pages and forms, with one module for each subject."""
