//! The buttons for endpoints and messages act once, and their notices agree with the API.
